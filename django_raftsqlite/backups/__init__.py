"""Taking, storing and restoring backups, bringing single rows back, and copying rows between databases."""
