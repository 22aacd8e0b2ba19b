"""The benchmarks, one in each folder. README.md has their commands and figures."""

import os

# Importing the tests' tools would otherwise make every query compile twice.
os.environ.setdefault("RAFTSQLITE_CHECK_TEMPLATES", "")
