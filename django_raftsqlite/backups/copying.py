"""The former place of :mod:`django_raftsqlite.copying.copy`."""

from ..copying.copy import Copy
from ..copying.engines import BATCH_BYTES, BATCH_ROWS, CopyFailed
from ..copying.tables import Table

__all__ = ["BATCH_BYTES", "BATCH_ROWS", "Copy", "CopyFailed", "Table"]
