"""The former place of :mod:`django_raftsqlite.copying.engines`."""

from ..copying.engines import Engine, Postgresql, Rows, Sqlite

__all__ = ["Engine", "Postgresql", "Rows", "Sqlite"]
