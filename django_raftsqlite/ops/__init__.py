"""The operators' work."""
