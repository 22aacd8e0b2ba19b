"""The tests. In all their processes, each query that uses a template is also compiled in full, and compared."""

import os

os.environ.setdefault("RAFTSQLITE_CHECK_TEMPLATES", "1")
