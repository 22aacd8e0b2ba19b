"""The settings of a member that runs in a process of its own."""

from __future__ import annotations

from pathlib import Path

ROOT = Path(__file__).parents[2]
SETTINGS = """
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": %r, "OPTIONS": %r}}
INSTALLED_APPS = ["django_raftsqlite", *%r]
TIME_ZONE, SECRET_KEY = "UTC", "x"
"""
