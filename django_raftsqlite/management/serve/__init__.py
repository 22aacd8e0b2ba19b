"""The parts of ``raft serve`` and ``raft node``."""
