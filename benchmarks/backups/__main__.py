"""``python -m benchmarks.backups``."""

from .benchmark import main

if __name__ == "__main__":
    main()
