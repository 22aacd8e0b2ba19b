"""A real PostgreSQL whose answers the functions must give."""

import pytest

from tests.support.search_comparison import postgresql_with_extensions


@pytest.fixture(scope="module")
def oracle():
    with postgresql_with_extensions() as connection:
        yield connection
