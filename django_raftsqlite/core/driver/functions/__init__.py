"""The checks that a statement uses only SQL functions that exist, and give the same results, wherever it runs.

- ``local`` tracks the functions, collations and extensions that only some SQLite connections have.
- ``capabilities`` refuses writes that another member could not compute, or would compute differently.
"""
