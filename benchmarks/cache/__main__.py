"""``python -m benchmarks.cache``."""

import sys

from .benchmark import main

if __name__ == "__main__":
    sys.exit(main())
