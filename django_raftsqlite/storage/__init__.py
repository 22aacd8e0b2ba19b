"""A Django storage whose files live in a Raft cluster, so that every machine has them. See docs/files.md.

``backend`` is the storage, ``files`` its open files, and ``views`` sends them over HTTP. ``store`` keeps them in two
tables of the ``database``, and ``transfer`` copies them from and to a directory.
"""

from .backend import GroupStorage, validate_size
from .database import NoRoom
from .store import FileChanged, FileTooLarge
from .views import respond, serve

__all__ = ["FileChanged", "FileTooLarge", "GroupStorage", "NoRoom", "respond", "serve", "validate_size"]

validate_size.__module__ = __name__  # migrations import it by this name
