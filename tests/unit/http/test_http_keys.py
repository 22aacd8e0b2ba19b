"""Keys by ``curl``: one to a path, the value as the body, versions as ETags."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from django.db import connections

from django_raftsqlite.backend.configuration import configure
from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, Unavailable
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.http.api import Api
from django_raftsqlite.http.users import Users
from django_raftsqlite.keys import Namespace
from tests.support.http_client import Client, open_api, users_file


@pytest.fixture
def api(database: Any) -> Api:
    return open_api(configure("default", connections["default"].settings_dict).node)


@pytest.mark.parametrize(
    ("kind", "body", "value", "answered"),
    [
        ("application/x-www-form-urlencoded", b"fast", "fast", "text/plain; charset=utf-8"),
        ("", "ü".encode(), "ü", "text/plain; charset=utf-8"),
        ("", b"\xff", b"\xff", "application/octet-stream"),
        ("application/octet-stream", b"fast", b"fast", "application/octet-stream"),
        ("application/json; charset=utf-8", b'{"a": [1, true]}', {"a": [1, True]}, "application/json"),
    ],
)
def test_a_value_comes_back_as_it_was_sent(api: Api, kind: str, body: bytes, value: Any, answered: str) -> None:
    client = Client(api)
    assert client.ask("PUT", "/keys/site/a/b", body, Content_Type=kind).status == 204
    assert Namespace("site").get("a/b") == value
    answer = client.ask("GET", "/keys/site/a/b")
    assert (answer.status, answer.body, answer.headers["Content-Type"]) == (200, body, answered)
    assert client.ask("DELETE", "/keys/site/a/b").status == 204
    assert client.ask("GET", "/keys/site/a/b").status == client.ask("DELETE", "/keys/site/a/b").status == 404


def test_many_keys_are_written_and_read_at_once(api: Api) -> None:
    client = Client(api)
    assert client.ask("PUT", "/keys/many/", b'{"a": 1, "b": [true]}').status == 204
    for body in (b"[1]", b"{", b'{"a": 2, "%s": 3}' % (b"k" * 2000)):
        assert client.ask("PUT", "/keys/many/", body).status == 400
    assert client.ask("GET", "/keys/many/?key=a&key=b&key=c").json == {"a": 1, "b": [True]}
    assert client.ask("GET", "/keys/many/?" + "key=a&" * 51).status == 400
    Namespace("many").set("a", b"\xff")
    assert b"binary" in client.ask("GET", "/keys/many/?key=a").body


def test_a_key_is_changed_only_if_nobody_else_has(api: Api) -> None:
    client = Client(api)
    first = client.ask("PUT", "/keys/site/plan?ttl=60", b"1", If_None_Match="*").headers["ETag"]
    assert client.ask("PUT", "/keys/site/plan", b"1", If_None_Match="*").status == 412
    answer = client.ask("GET", "/keys/site/plan")
    assert answer.headers["ETag"] == first and 50 < float(answer.headers["X-TTL"]) <= 60
    second = client.ask("PUT", "/keys/site/plan", b"2", If_Match=first).headers["ETag"]
    assert client.ask("PUT", "/keys/site/plan", b"3", If_Match=first).status == 412
    assert client.ask("DELETE", "/keys/site/plan", If_Match=first).status == 412
    assert client.ask("GET", "/keys/site/plan?level=none").body == b"2"
    assert client.ask("DELETE", "/keys/site/plan", If_Match=second).status == 204


def test_every_condition_on_a_key_is_obeyed_or_refused(api: Api) -> None:
    client, path = Client(api), "/keys/site/conditional"
    assert client.ask("PUT", path, b"0", If_Match="*").status == 412
    tag = client.ask("PUT", path, b"1").headers["ETag"]
    assert client.ask("PUT", path, b"2", If_None_Match=tag).status == 412
    assert client.ask("DELETE", path, If_None_Match=f"W/{tag}").status == 412
    assert client.ask("PUT", path, b"2", If_Unmodified_Since="Sat, 29 Oct 1994 19:43:31 GMT").status == 400
    assert client.ask("PUT", path, b"2", Content_Range="bytes 0-0/2").status == 400
    assert client.ask("PUT", path, b"2", Content_Encoding="gzip").status == 415
    assert client.ask("GET", path, If_None_Match=tag).status == 304
    assert client.ask("GET", path, If_Match='"1"').status == 412
    assert client.ask("GET", path, If_Match=tag).body == b"1"
    assert client.ask("PUT", path, b"3", If_Match=f'"1", {tag}').status == 204
    assert client.ask("DELETE", path, If_Match="*").status == 204


@pytest.mark.parametrize(
    "path",
    ["/keys/", "/keys/site", "/keys/site/", "/keys/site/a?ttl=soon", "/keys/site/a?ttl=0", "/keys/site/a?ttl=0s"],
)
def test_a_path_without_a_key_and_an_end_that_is_none_are_refused(api: Api, path: str) -> None:
    assert Client(api).ask("PUT", path, b"x").status == 400


def test_values_and_versions_that_make_no_sense_are_refused(api: Api) -> None:
    client = Client(api)
    assert client.ask("PUT", "/keys/site/a", b"{", Content_Type="application/json").status == 400
    assert client.ask("PUT", "/keys/site/a", b"x", If_Match="the last one").status == 400
    large = client.ask("PUT", "/keys/site/a", b"x" * (2**20 + 1))
    assert large.status == 400 and b"the limit is" in large.body


def test_a_user_may_have_one_namespace_and_sql_opens_none(api: Api, tmp_path: Path) -> None:
    Namespace("site").set("a", "x")
    users = [
        {"username": "reader", "password": "p", "perms": ["keys-read:site", "execute", "query"]},
        {"username": "writer", "password": "p", "perms": ["keys-write"]},
    ]
    known = Api("default", api._config, Users(users_file(tmp_path, *users)))
    reader = Client(known, Authorization="Basic cmVhZGVyOnA=")
    assert reader.ask("GET", "/keys/site/a").status == 200
    assert reader.ask("GET", "/keys/other/a").status == reader.ask("PUT", "/keys/site/a", b"x").status == 401
    assert "not available to clients" in reader.post("/db/query", "SELECT * FROM raftsqlite_keys").results[0]["error"]
    writer = Client(known, Authorization="Basic d3JpdGVyOnA=")
    assert writer.ask("PUT", "/keys/other/a", b"x").status == 204
    assert writer.ask("GET", "/keys/other/a").status == 401


def test_a_write_whose_outcome_is_unknown_is_no_success(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: Any, **__: Any) -> None:
        raise CommitOutcomeUnknown("no answer")

    monkeypatch.setattr(Namespace, "_write", fail)
    assert [Client(api).ask(method, "/keys/site/a", b"x").status for method in ("PUT", "DELETE")] == [504, 504]


def test_a_key_is_not_older_than_the_client_allows(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: Any, **__: Any) -> None:
        raise Unavailable("cut off", "no leader")

    Namespace("site").set("a", "x")
    monkeypatch.setattr(ProcessNode, "limit_staleness", fail)
    monkeypatch.setattr(ProcessNode, "read_barrier", fail)
    levels = ("none", "none&freshness=1s", "auto", "weak")
    assert [Client(api).ask("GET", f"/keys/site/a?level={level}").status for level in levels] == [200, 503, 503, 503]


def test_a_dump_has_no_keys_because_clients_could_not_load_them(api: Api) -> None:
    Namespace("site").set("a", "x")
    assert b"raftsqlite_keys" not in Client(api).ask("GET", "/db/backup?fmt=sql").body
    assert b"raftsqlite_keys" in Client(api).ask("GET", "/db/backup").body
    assert Client(api).rows("SELECT name FROM sqlite_master WHERE name LIKE '%raftsqlite%'") == []


def test_keys_are_counted_up_and_listed(api: Api) -> None:
    client = Client(api)
    assert client.ask("POST", "/keys/counts/a1?incr&ttl=90.5").json == 1
    assert client.ask("POST", "/keys/counts/a1?incr=-5").json == -4
    assert client.ask("POST", "/keys/counts/a1").status == client.ask("POST", "/keys/counts/a1?incr=x").status == 400
    assert client.ask("POST", "/keys/counts/a1?incr", Idempotency_Key="would be ignored").status == 400
    Namespace("counts").set_many({"a2": 1, "b": 1})
    assert client.ask("GET", "/keys/counts/?prefix=a").json == ["a1", "a2"]
    assert client.ask("GET", "/keys/counts/?after=a1").json == ["a2", "b"]


@pytest.mark.setups("postgresql", "sqlite")
def test_a_repeated_put_or_delete_leaves_a_newer_value(api: Api) -> None:
    client, names = Client(api), Namespace("once")
    put = partial(client.ask, "PUT", "/keys/once/a", b"old", Idempotency_Key=f"put {uuid4()}")
    delete = partial(client.ask, "DELETE", "/keys/once/a", Idempotency_Key=f"delete {uuid4()}")
    assert delete().status == 404
    with ThreadPoolExecutor(3) as threads:
        answers = [*threads.map(lambda _: put(), range(3))]
    assert delete().status == 204
    assert names.get("a") is None
    names.set("a", "new")
    assert (delete().status, put().headers["Idempotency-Replayed"], names.get("a")) == (204, "true", "new")
    assert len({(answer.status, answer.headers["ETag"]) for answer in [*answers, put()]}) == 1
    assert client.ask("PUT", "/keys/once/a", b"other", **put.keywords).status == 422
