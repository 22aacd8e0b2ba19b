"""The browser in which tests open pages."""

from __future__ import annotations

import os
import shutil

from tests.support.deadlines import scaled

CHROMIUM = os.environ.get("RAFTSQLITE_CHROMIUM") or shutil.which("chromium") or shutil.which("google-chrome")
TIMEOUT_MS = scaled(30_000)
"""Milliseconds."""
