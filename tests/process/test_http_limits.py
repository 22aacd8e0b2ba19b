"""Three servers of the HTTP API: no statement takes a node down, and a client finds the others when one dies."""

from __future__ import annotations

import re
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from django_raftsqlite.http.limits import THREADS
from tests.support.deadlines import scaled
from tests.support.http_server import HTTPServer

from .cluster import wait_until
from .conftest import NewCluster

pytest.importorskip("waitress", reason="the extra http is not installed")

MB = 10**6
ENDLESS = "WITH RECURSIVE c(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM c) "
LETTERS = "printf('%.*c', {}, 'a')".format
SEARCH = f"instr({LETTERS(4 * MB)}, {LETTERS(2 * MB)} || 'b')"
DOUBLED = ", ".join(f"t{n + 1}(x) AS (SELECT x || x FROM t{n})" for n in range(40))
EXPENSIVE = [
    ("query", "SELECT " + ", ".join(["zeroblob(60000000)"] * 60), "memory"),
    ("query", "SELECT zeroblob(60000000)", "MiB"),
    ("query?blob_array", "SELECT data FROM files", "MiB"),
    ("query", "SELECT length(lpad('x', 900000000, 'a'))", "memory"),
    ("query", "SELECT length(randomblob(999999999))", "MiB"),
    ("query", f"SELECT {SEARCH}", "interrupted"),
    ("query", f"SELECT {LETTERS(40)} || '!' REGEXP '(a+)+$'", "interrupted"),
    ("query", ENDLESS + "SELECT group_concat(hex(zeroblob(10000))) FROM c", "MiB"),
    ("query", ENDLESS + "SELECT randomblob(1000) FROM c ORDER BY 1", "interrupted|temporary file"),
    ("query?associative&pretty", ENDLESS + f"SELECT x AS {'n' * 5000} FROM c", "larger than"),
    ("query", ENDLESS + f"SELECT {', '.join(['x'] * 200)} FROM c", "larger than|interrupted"),
    ("query", f"WITH t0(x) AS (SELECT name FROM files), {DOUBLED} SELECT length(x) FROM t40", "MiB|interrupted"),
    ("query", "SELECT data FROM files LIMIT 60", None),
    ("execute", "UPDATE files SET name = name RETURNING data", "larger than"),
    ("execute", "INSERT INTO t VALUES(1) RETURNING " + ", ".join(["zeroblob(60000000)"] * 60), "MiB"),
    ("execute", f"UPDATE files SET name = {SEARCH}", "interrupted"),
    ("execute", "CREATE TABLE large AS SELECT " + ", ".join([f"{LETTERS(60 * MB)}"] * 15), "MiB|interrupted"),
    ("execute?queue", ENDLESS + "INSERT INTO t SELECT zeroblob(1000000) FROM c", "interrupted|temporary file"),
    ("execute?queue", "UPDATE files SET name = name RETURNING hex(data)", "larger than"),
    ("request?transaction", "UPDATE files SET name = name WHERE rowid <= 15 RETURNING data", None),
]
"""The path, the statement, and the words of its refusal, or None if it is answered."""


@contextmanager
def three_servers(new_cluster: NewCluster) -> Iterator[list[HTTPServer]]:
    with ExitStack() as stack:
        servers = [HTTPServer(node.folder, settings=node.settings) for node in new_cluster()]
        for server in servers:
            server.start()
            stack.callback(server.kill)
        for server in servers:
            stack.enter_context(server)
            wait_until("the server is ready", lambda server=server: server.ask("/readyz")[0] == 200)
        yield servers


def raft_of(server: HTTPServer) -> tuple[str, int]:
    raft = server.ask("/status?key=store.raft")[1]
    return raft["state"], raft["term"]


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces the limit of memory")
@pytest.mark.soak
def test_no_statement_takes_a_node_down(new_cluster: NewCluster) -> None:
    with three_servers(new_cluster) as servers:
        leader = next(server for server in servers if raft_of(server)[0] == "Leader")
        leader.ask("/db/execute", "CREATE TABLE t(x)", "CREATE TABLE files(name, data BLOB)")
        for _ in range(70):
            leader.ask("/db/execute", "INSERT INTO files VALUES('a', zeroblob(1000000))")
        before, done, most = raft_of(leader), threading.Event(), [0]

        def watch(process: psutil.Process) -> None:
            while not done.wait(0.05):
                with suppress(psutil.NoSuchProcess):
                    family = [process, *process.children(recursive=True)]
                    most[0] = max(most[0], sum(each.memory_info().rss for each in family))

        watcher = threading.Thread(target=watch, args=(psutil.Process(leader.pid),))
        watcher.start()
        try:
            for path, sql, words in EXPENSIVE:
                seconds = 2 if words and "interrupted" in words else round(scaled(10))
                status, answer = leader.ask(f"/db/{path}{'&' if '?' in path else '?'}db_timeout={seconds}s", sql)
                error = answer.get("error") or answer["results"][0].get("error")
                assert status == 200
                # On a slow machine, the time is up first.
                assert re.search(f"{words}|interrupted", error) if words else error is None, (sql[:80], error)
        finally:
            done.set()
            watcher.join()
        assert raft_of(leader) == before
        peaks = [peak_of(server) for server in servers]
        print(f"peaks of the nodes: {[peak // MB for peak in peaks]} MB; with the workers: {most[0] // MB} MB")
        assert max(peaks) < 300 * MB and most[0] < 500 * MB


@pytest.mark.skipif(sys.platform != "linux", reason="the test is about the allocator of Linux")
def test_the_memory_of_large_answers_is_given_back_whichever_threads_sent_them(new_cluster: NewCluster) -> None:
    (node,) = new_cluster(1)
    with HTTPServer(node.folder, settings=node.settings) as server:
        wait_until("the server is ready", lambda: server.ask("/readyz")[0] == 200)
        process = psutil.Process(server.pid)
        before = process.memory_info().rss
        for _ in range(THREADS):
            answer = server.ask("/db/query", ENDLESS + "SELECT hex(zeroblob(50000)) FROM c LIMIT 400")[1]
            assert len(answer["results"][0]["values"]) == 400
        wait_until("less than one answer is left", lambda: process.memory_info().rss - before < 30 * MB, 5)


def peak_of(server: HTTPServer) -> int:
    lines = Path(f"/proc/{server.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) * 1024 for line in lines if line.startswith("VmHWM"))


def test_a_client_that_has_asked_one_server_for_its_peers_goes_on_when_that_one_dies(new_cluster: NewCluster) -> None:
    with three_servers(new_cluster) as servers:
        first, urls = servers[0], {f"http://127.0.0.1:{server.port}" for server in servers}
        wait_until("all are known", lambda: {each["api_addr"] for each in first.ask("/nodes")[1].values()} == urls)
        assert {each["api_addr"] for each in first.ask("/status?key=store")[1]["nodes"]} == urls
        first.kill()
        wait_until("another one answers", lambda: servers[1].ask("/db/query?q=SELECT+1")[0] == 200)
