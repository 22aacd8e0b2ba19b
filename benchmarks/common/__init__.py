"""What several benchmarks share: the servers to compare with, the network, the workers and the tables."""
