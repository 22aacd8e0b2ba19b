"""The entry point of ``python -m tests.simulation``; the command is implemented in :mod:`.command`."""

import sys

from .command import main

if __name__ == "__main__":
    sys.exit(main())
