"""Compares the tables with their models, for the trial of the migrations, `migrate` and `check --database`.

- ``rules`` gives indexes and constraints a form in which they can be compared.
- ``history`` tells what a site keeps on purpose from what a migration meant to drop.
- ``tables`` compares one table, and writes the SQL that mends it. ``database`` chooses the models.
"""
