"""What lets a large read committed transaction step aside and return cheaply, so that even a busy one can.

- ``pace`` decides when a busy transaction steps aside.
- ``parts`` turns the transaction's steps into settled parts, which are encoded once and run again quickly.
- ``merging`` joins neighbouring writes of one shape into statements of many rows.
- ``frozen_locks`` knows which row locks the parts have published, so that a pause sends only the new ones.
"""
