"""What the schema editor and `migrate` do differently from Django's SQLite backend."""
