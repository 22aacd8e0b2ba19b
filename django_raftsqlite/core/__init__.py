"""The replicated database, which never imports Django."""
