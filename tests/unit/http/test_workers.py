"""Clients' SQL runs in worker processes first, where limits of time and memory can be enforced."""

from __future__ import annotations

import json
import os
import signal
import sys

import psutil
import pytest
from django.conf import settings
from django.utils.module_loading import import_string

from django_raftsqlite.backend.gateway import Gateway
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.registry import close_node
from django_raftsqlite.http import answers, limits, workers
from django_raftsqlite.http.addresses import Advertised, urls_of
from tests.support.http_client import Client, failure, open_api
from tests.support.worker_tasks import timers

pytestmark = pytest.mark.slow

NUMBERS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c LIMIT {}) SELECT x FROM c"


def test_a_write_past_a_limit_is_never_sent_and_its_neighbours_are(client: Client) -> None:
    client.execute("CREATE TABLE t(x)")
    first, large, last = client.execute(
        "INSERT INTO t VALUES(1)", "INSERT INTO t VALUES(zeroblob(1e8))", "INSERT INTO t VALUES(2)"
    )
    assert "may have 64 MiB" in large["error"] and first["rows_affected"] == last["rows_affected"] == 1
    assert client.rows("SELECT x FROM t") == [[1], [2]]


@pytest.mark.parametrize("query", ["", "?transaction", "?queue", "?queue&wait"])
def test_returned_rows_are_limited_on_every_way_of_writing(client: Client, monkeypatch, query: str) -> None:
    client.execute("CREATE TABLE t(x)")
    monkeypatch.setattr(limits, "MOST_ROWS", 2)
    assert (
        b"more than 2 rows" in client.post(f"/db/execute{query}", "INSERT INTO t VALUES (1),(2),(3) RETURNING x").body
    )
    client.post("/db/execute?queue&wait")
    assert client.rows("SELECT count(*) FROM t") == [[0]]


def test_a_write_is_rehearsed_with_the_tables_rows_and_triggers_of_its_own_request(client: Client) -> None:
    *made, insert = client.execute(
        "CREATE TABLE size(n)",
        "INSERT INTO size VALUES(1e8)",
        "CREATE TABLE t(x)",
        "CREATE TRIGGER grow AFTER INSERT ON t BEGIN UPDATE t SET x = zeroblob((SELECT n FROM size)); END",
        "INSERT INTO t VALUES(1)",
    )
    assert not any("error" in each for each in made) and "may have 64 MiB" in insert["error"]


def test_a_repeated_request_gets_its_answer_although_it_would_pass_a_limit_now(client: Client, monkeypatch) -> None:
    client.execute("CREATE TABLE t(x)", "INSERT INTO t VALUES (1), (2)")
    monkeypatch.setattr(limits, "MOST_ROWS", 2)
    first, second = (
        client.post("/db/execute", "INSERT INTO t SELECT x FROM t RETURNING x", Idempotency_Key="doubling").results
        for _ in range(2)
    )
    assert first == second and first[0]["values"] == [[1], [2]]


def test_each_statement_has_its_whole_time_even_if_the_one_before_had_the_same(node_config: NodeConfig) -> None:
    left = workers.in_worker(Gateway.open(node_config), timers, 1000, 1000, 3000, 1000)
    assert [round(seconds, -3) for seconds in left] == [1000, 1000, 3000, 1000]


def test_one_long_call_of_a_function_is_ended_and_earlier_results_are_kept(client: Client) -> None:
    search = "SELECT instr(printf('%.*c', 4000000, 'a'), printf('%.*c', 2000000, 'a') || 'b')"
    quick, slow = client.post("/db/query?db_timeout=1s", "SELECT 1", search).results
    assert quick["values"] == [[1]] and slow == failure("the statement was interrupted after 1 s")


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces the limit")
def test_a_function_of_djangos_cannot_pass_the_limit_of_memory(client: Client) -> None:
    large, next_one = client.post("/db/query", "SELECT length(lpad('x', 900000000, 'a'))", "SELECT 1").results
    assert "256 MiB of memory" in large["error"] and next_one["values"] == [[1]]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces the limit")
def test_memory_that_requests_leave_in_a_worker_does_not_raise_the_limit_of_the_next(client: Client) -> None:
    def next_worker() -> psutil.Process:
        client.rows("SELECT 1")
        return psutil.Process(workers._idle[-1].process.pid)

    workers._close_idle()
    first = next_worker()
    before = first.memory_info().data
    client.rows(NUMBERS.format(20_000))
    assert next_worker() == first, "an ordinary request costs no new process"
    wide = f"SELECT x AS {'n' * 5000} FROM ({NUMBERS.format(10**6)})"
    assert "larger than" in client.post("/db/query?associative&pretty", wide).results[0]["error"]
    assert next_worker().memory_info().data < before + 33 * limits.MIB


def test_a_worker_that_has_ended_is_replaced(client: Client) -> None:
    client.rows("SELECT 1")
    assert workers._idle
    for worker in workers._idle:
        os.kill(worker.process.pid, signal.SIGKILL)
    assert client.rows("SELECT 2") == [[2]]


FUNCTIONS = """
import functools, os
table = functools.cache(lambda: b"\\3" * 50_000_000)
def register(registry):
    registry.create_function("times", 1, lambda x: table()[x] * x)
    registry.create_function("pid", 0, os.getpid)
"""


def test_a_worker_that_is_killed_at_work_is_not_taken_for_an_outage_of_the_cluster(
    client: Client, monkeypatch
) -> None:
    begins = workers._Worker.begins
    monkeypatch.setattr(
        workers._Worker, "begins", lambda worker, task: begins(worker, task) and not worker.process.kill()
    )
    answer = client.post("/db/query", f"SELECT count(*) FROM ({NUMBERS.format(10**9)})")
    assert (answer.status, answer.body[:39]) == (503, b"not run: the server's worker processes ")


def test_a_worker_has_the_functions_that_the_settings_name_and_keeps_what_they_load(tmp_path, monkeypatch) -> None:
    (tmp_path / "project_functions.py").write_text(FUNCTIONS)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setitem(settings.DATABASES["default"]["OPTIONS"], "functions", "project_functions.register")
    workers._close_idle()  # they have the old import path
    registrars = (import_string("project_functions.register"),)
    config = NodeConfig(tmp_path / "db", "localhost", ("localhost",), durable=False, registrars=registrars)
    try:
        client = Client(open_api(config))
        first = client.rows("SELECT pid()")
        assert client.rows("SELECT times(2)") == [[6]]
        assert client.rows("SELECT pid()") == first
    finally:
        close_node(config.name)


@pytest.mark.parametrize("query", ["", "associative"])
def test_rows_that_are_encoded_in_pieces_look_as_if_encoded_at_once(client: Client, query: str) -> None:
    asked = (NUMBERS.format(answers._AT_ONCE // 4), "SELECT 1 WHERE 0", "SELECT 'a\nb'")
    compact, pretty = (client.post(f"/db/query?{query}&{style}", *asked) for style in ("", "pretty"))
    assert len(compact.results[0]["rows" if query else "values"]) == answers._AT_ONCE // 4
    assert compact.body.decode() == json.dumps(compact.json, separators=(",", ":"))
    assert pretty.body.decode() == json.dumps(compact.json, indent=4)


def test_statistics_can_be_gathered_as_rqlites_guide_says(client: Client) -> None:
    client.execute("CREATE TABLE t(x UNIQUE)", "INSERT INTO t VALUES(1)")
    for path in ("/db/execute", "/db/request", "/db/request?transaction"):
        assert not any("error" in each for each in client.post(path, "PRAGMA optimize", "ANALYZE").results)
    assert client.rows("SELECT stat FROM sqlite_stat1 WHERE tbl = 't'") == [["1 1"]]


@pytest.mark.parametrize(
    ("advertised", "reached", "told"),
    [
        (Advertised("http://10.0.0.1:4001", given=False), "http://db1:4001", ["http://db1:4001"]),
        (Advertised("http://10.0.0.1:4001", given=False), "https://proxy", []),
        (Advertised("https://db1", given=True), "http://upstream:4001", ["https://db1"]),
    ],
)
def test_a_client_behind_a_proxy_is_told_only_addresses_that_an_operator_has_named(
    node_config: NodeConfig, advertised: Advertised, reached: str, told: list[str]
) -> None:
    assert list(urls_of(Gateway.open(node_config), advertised, reached).values()) == told
