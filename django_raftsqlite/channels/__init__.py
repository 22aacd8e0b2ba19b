"""A channel layer for Django Channels: ``"BACKEND": "django_raftsqlite.channels.GroupLayer"``."""

from .layer import GroupLayer

__all__ = ["GroupLayer"]
