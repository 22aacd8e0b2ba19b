"""The rate of orders while the members have different versions of SQLite."""
