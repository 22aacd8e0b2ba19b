"""Marks for single cases of a parametrized test. pyproject.toml explains each mark."""

from __future__ import annotations

from typing import Any

import pytest


def soak(*values: Any, **options: Any) -> Any:
    """Return a case that CI leaves to `.ci/rest`. CI should keep another case of the same test."""
    return pytest.param(*values, marks=pytest.mark.soak, **options)
