"""A process of the long memory benchmark: the tests' worker with the verbs of :mod:`benchmarks.memory.verbs`."""

from tests.process.worker import main

if __name__ == "__main__":
    main("benchmarks.memory.verbs")
