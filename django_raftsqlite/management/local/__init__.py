"""The local cluster of ``runcluster``."""
