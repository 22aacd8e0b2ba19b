"""``manage.py raft http`` as people start it: its examples, slow clients, its end."""

from __future__ import annotations

import itertools
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.client import HTTPException
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from tests.support.http_client import users_file
from tests.support.http_server import HTTPServer

from .cluster import wait_until
from .conftest import NewCluster

pytest.importorskip("waitress", reason="the extra http is not installed")

PAGE = Path(__file__).parents[2] / "docs" / "http-api.md"
PROGRAMS = {"sh": ["bash", "-e"], "python": [sys.executable]}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HTTPServer]:
    with HTTPServer(tmp_path_factory.mktemp("http")) as server:
        yield server


def test_the_examples_of_the_documentation_work(tmp_path: Path) -> None:
    users = tmp_path / "users.json"
    users.write_text(re.findall(r"echo '(.*)' > users.json", PAGE.read_text())[0])
    with HTTPServer(tmp_path, users=users) as server:
        assert server.ask("/db/query", "SELECT 1")[0] == 401
        said = run_examples(server)
    assert "128000" in said[0]
    assert "Ulm 128000\nBern 134000" in said[1]
    assert 'http://10.0.0.7:9200["search"]' in said


def test_the_server_names_the_users_who_can_use_no_table(tmp_path: Path) -> None:
    users = users_file(tmp_path, {"username": "reports", "perms": ["query"]}, {"username": "eva", "perms": ["all"]})
    with HTTPServer(tmp_path, users=users) as server:
        assert "these users can use no table: reports. List" in server._site.started[-1].output


def run_examples(server: HTTPServer) -> list[str]:
    blocks = re.findall(r"```(sh|python)\n(.*?)```", PAGE.read_text(), re.DOTALL)
    said = []
    for language, text in blocks:
        program = PROGRAMS[language]
        if "urlpatterns" in text or (language != "python" and shutil.which(program[0]) is None):
            continue
        here = text.replace("127.0.0.1:4001", f"127.0.0.1:{server.port}")
        done = subprocess.run(program, input=here, capture_output=True, text=True, timeout=30, check=False)
        assert done.returncode == 0, done.stderr
        assert '"error"' not in done.stdout, (text, done.stdout)
        said.append(done.stdout)
    return said


def test_clients_that_are_slow_or_silent_keep_nobody_from_working(server: HTTPServer) -> None:
    silent = []
    try:
        for _ in range(20):
            client = socket.create_connection(("127.0.0.1", server.port))
            client.sendall(b"POST /db/execute HTTP/1.1\r\nHost: localhost\r\nContent-Length: 100\r\n\r\n[")
            client.settimeout(20)
            silent.append(client)
        # More than the buffers of a connection hold, and nobody reads it.
        select = b"SELECT+hex(zeroblob(5000000))"
        for client in silent[:10]:
            client.sendall(
                b" " * 99 + b"GET /db/query?level=none&q=" + select + b" HTTP/1.1\r\nHost: localhost\r\n\r\n"
            )
        for client in silent[:10]:
            answered = b""
            while b"200 OK" not in answered:
                answered += (part := client.recv(1000))
                assert part, answered
        assert server.ask("/db/query?q=SELECT+1")[0] == 200
    finally:
        for client in silent:
            client.close()


def test_an_order_that_is_sent_until_it_is_answered_counts_once_whoever_dies(
    new_cluster: NewCluster, rng: random.Random, soak_seconds: float
) -> None:
    """Four clients send each order with a key of its own to any node, and again until one says that it is done."""
    cluster = new_cluster(timeout=2.0)
    acknowledged: list[str] = []
    with ExitStack() as stack:
        servers = [HTTPServer(node.folder, settings=node.settings) for node in cluster]
        for server in servers:  # all at once
            server.start()
            stack.callback(server.kill)
        for server in servers:
            stack.enter_context(server)

        def until_done(chance: random.Random, *statements: Any, among: Any = servers, **headers: str) -> Any:
            def answered() -> Any:
                with suppress(OSError, HTTPException):
                    status, answer = chance.choice(among).ask("/db/request", *statements, **headers)
                    assert status in {200, 503}, answer
                    return status == 200 and answer["results"]
                return None

            return wait_until("an answer", answered, 60)

        until_done(rng, "CREATE TABLE orders(name)")
        end = time.monotonic() + soak_seconds / 4

        def order(client: int, chance: random.Random) -> None:
            for number in itertools.count():
                if time.monotonic() > end:
                    return
                name = f"{client}-{number}"
                (result,) = until_done(chance, ["INSERT INTO orders VALUES(?)", name], Idempotency_Key=name)
                assert result.get("rows_affected") == 1, result
                acknowledged.append(name)

        with ThreadPoolExecutor(4) as pool:
            clients = [pool.submit(order, number, random.Random(rng.random())) for number in range(4)]
            while time.monotonic() < end:
                victim = rng.choice(servers)
                victim.kill()
                victim.start()
                time.sleep(rng.uniform(1.0, 3.0))
            for client in clients:
                client.result()
        for server in servers:
            (found,) = until_done(rng, "SELECT name FROM orders", among=[server])
            assert sorted(name for (name,) in found["values"]) == sorted(acknowledged)


def test_it_ends_at_a_signal_and_leaves_a_complete_file(tmp_path: Path) -> None:
    with HTTPServer(tmp_path, "127.0.0.1:0") as server:
        server.ask("/readyz?noleader")
        assert server.stop(signal.SIGINT) == 0
    assert not (tmp_path / "db.sqlite3-wal").exists()


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["--bind", "0.0.0.0:4001"], "--users FILE is missing"),
        (["--bind", "127.0.0.1:0"], "--users FILE is missing"),
        (["--bind", "4001"], "write HOST:PORT"),
        (["--advertise", "http://eva:secret@db1"], "write a URL without a password"),
        (["--allow-load", "missing"], "there is no directory"),
        (["--users", "missing.json"], "missing.json cannot be read"),
    ],
)
def test_what_makes_no_sense_is_refused_before_it_listens(tmp_path: Path, arguments: list[str], said: str) -> None:
    from django.core.management import CommandError

    from django_raftsqlite.core.node.api import NodeConfig
    from django_raftsqlite.management.verbs import http

    options = {"bind": "127.0.0.1:0", "users": None, "allow_load": None, "advertise": None}
    for name, value in zip(arguments[::2], arguments[1::2], strict=True):
        options[name.strip("-").replace("-", "_")] = value
    config = NodeConfig(name=tmp_path / "db.sqlite3", address="localhost", peers=("localhost",))
    context = Mock(
        alias="default", config=config, options=options, ready=lambda text: pytest.fail(f"it listens: {text}")
    )
    with pytest.raises(CommandError, match=said):
        http.run(context)
