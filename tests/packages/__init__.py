"""``make packages``: each package of django_raftsqlite/ops/packages/table.py does its main job beside PostgreSQL.

- ``trials`` is a Django app with one trial for each package, in files by topic.
- ``project`` makes a new project with the manual's whole stack, and ``steps`` runs inside of it.
- ``verdict`` runs a trial in all ways, and compares the answers.
"""
