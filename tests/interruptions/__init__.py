"""Interrupts jobs at random points of the package: ``python -m tests.interruptions --seeds 5000``."""

import sys

if "--gevent" in sys.argv:
    from gevent import monkey

    monkey.patch_all()
