"""A real PostgreSQL whose answers the functions must give."""

import pytest

from tests.support.postgresql import running_postgresql


@pytest.fixture(scope="session")
def oracle():
    """A connection to a database with the locale C.UTF-8, pg_trgm and unaccent."""
    psycopg = pytest.importorskip("psycopg")
    with running_postgresql() as server:
        client = {key.lower(): server.environment[f"PG{key}"] for key in ("HOST", "PORT", "USER", "PASSWORD")}
        with psycopg.connect(**client, dbname="postgres", autocommit=True) as connection:
            connection.execute("CREATE DATABASE search TEMPLATE template0 LOCALE 'C.UTF-8'")
        with psycopg.connect(**client, dbname="search", autocommit=True) as connection:
            connection.execute("CREATE EXTENSION pg_trgm; CREATE EXTENSION unaccent")
            yield connection
