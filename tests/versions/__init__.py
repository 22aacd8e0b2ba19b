"""A run of the unit tests with the oldest and newest releases of APSW and Django that ``pyproject.toml`` allows."""
