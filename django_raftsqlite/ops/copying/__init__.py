"""``raft copy``: moves the rows of all models between this backend and PostgreSQL or Django's SQLite backend.

- ``codecs`` converts values between their stored forms.
- ``engines`` has the SQL for each kind of database.
- ``tables`` reads, writes and compares the rows of one table.
- ``plan`` finds each model's table and columns on both sides.
- ``watson`` respells the keys in one package's search index.
- ``differences`` describes what a site from PostgreSQL will not keep.
- ``copy`` fills the target, and compares it with the source.
- ``stored`` has the SQL that reads and writes stored values.
"""
