"""Model tests: seeded random histories, checked against a small model or the real thing."""
