"""A run of the test suites of rqlite's clients, taken from PyPI, against a three-node cluster's HTTP API."""
