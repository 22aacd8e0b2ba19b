"""The release, which members and attached processes tell each other."""

__version__ = "0.12.0"
