"""Tells Django's own classes and functions from those of a project or a library."""

from __future__ import annotations

from typing import Any, Final

_SHELL: Final = "django.core.management.commands.shell"
"""The module under whose name `manage.py shell` runs the code of ``-c`` and of its standard input."""


def is_djangos_module(name: object) -> bool:
    """Return whether the code with this module name is Django's."""
    return str(name).startswith("django.") and name != _SHELL


def is_djangos(definition: Any) -> bool:
    """Return whether Django defines a class or a function."""
    return is_djangos_module(getattr(definition, "__module__", ""))
