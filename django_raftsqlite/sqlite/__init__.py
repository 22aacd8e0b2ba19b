"""The one path that deploy steps read: see ``entry``."""
