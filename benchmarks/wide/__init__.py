"""Everyday Django calls, small and large, beside PostgreSQL with two standbys."""
