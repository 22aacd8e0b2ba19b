"""``python -m benchmarks.processor``."""

from .benchmark import main

if __name__ == "__main__":
    main()
