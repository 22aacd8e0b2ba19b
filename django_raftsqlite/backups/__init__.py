"""Taking, storing and restoring backups, and copying rows between databases."""
