"""Child processes, and commands that serve until they are stopped."""
