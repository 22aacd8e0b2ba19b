"""A package's own settings, which ``RAFTSUITE_SETTINGS`` names, with the databases of the run."""

from __future__ import annotations

import os
import runpy

from raftsuite.databases import databases

# The file is not imported, because its package may set Django up.
_own = runpy.run_path(os.environ["RAFTSUITE_SETTINGS"])
globals().update({name: value for name, value in _own.items() if name.isupper()})
DATABASES = databases(*_own["DATABASES"])
INSTALLED_APPS = _own["INSTALLED_APPS"] + type(_own["INSTALLED_APPS"])(["django_raftsqlite"])
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
TEST_RUNNER = "raftsuite.runner.Runner"
