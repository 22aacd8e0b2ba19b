"""A real PostgreSQL on loopback, for tests that compare with it or move data to it."""

from __future__ import annotations

import secrets
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from benchmarks.common.postgresql import PostgresqlGroup, PostgresqlMissing, installed_programs, make_locale


class Postgresql(PostgresqlGroup):
    """A server on which each test can have a database of its own."""

    def new_database(self, locale: str = "C") -> dict[str, str]:
        """Create an empty database, and return its entry for Django's ``DATABASES``."""
        if locale == "en_US.UTF-8":
            try:
                make_locale(self.folder)
            except PostgresqlMissing as error:
                pytest.skip(str(error))
        name = f"test_{secrets.token_hex(4)}"
        self._ask(f"create database {name} template template0 locale '{locale}'")
        client = {key: self.environment[f"PG{key}"] for key in ("HOST", "PORT", "USER", "PASSWORD")}
        return {"ENGINE": "django.db.backends.postgresql", "NAME": name, **client}

    @property
    def standby_port(self) -> int:
        """The port of the first standby."""
        return self._ports[1]


@contextmanager
def running_postgresql(standbys: int = 0) -> Iterator[Postgresql]:
    """Run one server until the block ends, and then delete its data. Skip the test if PostgreSQL is not installed."""
    if installed_programs() is None:
        pytest.skip("PostgreSQL is not installed")
    with closing(Postgresql(Path(tempfile.gettempdir()), standbys=standbys)) as server:
        server.start()
        yield server
