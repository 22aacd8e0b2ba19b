"""A conditional header is obeyed or refused, and never ignored."""

from __future__ import annotations

import pytest

from django_raftsqlite.http.keys import failing_condition
from tests.support.http_client import Client


@pytest.mark.parametrize(
    ("headers", "version", "failing"),
    [
        ({}, None, None),
        ({"If-Match": "*"}, 7, None),
        ({"If-Match": "*"}, None, "If-Match"),
        ({"If-Match": '"1", "7"'}, 7, None),
        ({"If-Match": "7"}, 7, None),
        ({"If-Match": 'W/"7"'}, 7, "If-Match"),
        ({"If-Match": '"*"'}, 7, "If-Match"),
        ({"If-None-Match": '"7"'}, 7, "If-None-Match"),
        ({"If-None-Match": 'W/"7"'}, 7, "If-None-Match"),
        ({"If-None-Match": '"7"'}, 8, None),
        ({"If-None-Match": "*"}, None, None),
        ({"If-Match": '"1"', "If-None-Match": "*"}, None, "If-Match"),
    ],
)
def test_tags_are_compared_as_http_says(headers: dict[str, str], version: int | None, failing: str | None) -> None:
    assert failing_condition(headers, version) == failing


@pytest.mark.parametrize("header", ["If_Match", "If_None_Match", "If_Unmodified_Since", "If_Modified_Since"])
def test_statements_with_a_condition_are_refused(client: Client, header: str) -> None:
    assert client.post("/db/execute", "CREATE TABLE t(x)", **{header: '"1"'}).status == 400
    assert client.rows("SELECT name FROM sqlite_schema WHERE name = 't'") == []
