"""Random SQL on three nodes and on one plain connection: the same result, or a refusal that changed nothing.

- ``grammar`` draws the schemas and statements.
- ``plain`` is the plain SQLite connection.
- ``history`` runs one seed's statements on both, and compares.
"""
