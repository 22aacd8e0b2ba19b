"""Adapts Django to the core."""
