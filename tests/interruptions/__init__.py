"""Interrupts jobs at random points of the package: ``python -m tests.interruptions --seeds 5000``."""
