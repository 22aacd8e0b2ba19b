"""The same random calls give the same answers from GroupCache and from django-redis on a real Redis."""

from __future__ import annotations

import os
import random
import shutil
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from tests.support.ports import free_ports
from tests.support.seeds import choose_seed

from .cache_client import CACHE, Client
from .cluster import wait_until

CALLS = 10 * int(os.environ.get("RAFTSQLITE_CACHE_ROUNDS", "100"))
KEYS = ["a", "b", "ab", "page:1", "page:2", "ключ"]
VALUES = [0, 7, -1, 1.5, True, None, "", "text", b"\0", [1, {"a": (2,)}], 2**70]
TIMEOUTS = [None, 0, -1, 10_000, 20_000]


@pytest.fixture
def redis_port(tmp_path: Path) -> Iterator[int]:
    program = shutil.which("redis-server")
    if program is None:
        pytest.skip("Redis is not installed (apt-get install redis-server)")
    (port,) = free_ports(1)
    command = [program, "--bind", "127.0.0.1", "--port", str(port), "--dir", str(tmp_path), "--save", ""]

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
        try:
            wait_until("Redis listens", listens)
            yield port
        finally:
            server.kill()


def random_call(chance: random.Random) -> str:
    """Return an expression that uses the cache ``c``. It evens out only the differences that docs/cache.md lists."""
    key, value, timeout = repr(chance.choice(KEYS)), repr(chance.choice(VALUES)), chance.choice(TIMEOUTS)
    keys, pattern = chance.sample(KEYS, chance.randrange(4)), repr(chance.choice(["*", "page:*", "?", "a*", "b"]))
    version, seconds = f"version={chance.choice([None, None, 2])}", chance.choice([0, 10_000, 30_000])
    lock = f"locks.setdefault((id(c), {key}), c.lock('lock' + {key}, timeout=10_000))"
    return chance.choice(
        [
            *[f"(c.set({key}, {value}, {timeout}, {version}), None)[1]"] * 4,
            *[f"c.get({key}, 'missing', {version})"] * 3,
            f"c.set_many(dict.fromkeys({keys}, {value}), {timeout}) or None",
            f"c.set({key}, {value}, {timeout}, nx=True)",
            f"c.set({key}, {value}, {timeout}, xx=True)",
            f"c.add({key}, {value}, {timeout}, {version})",
            f"c.get_or_set({key}, {value}, {timeout})",
            f"c.get_many({keys}, {version})",
            f"c.has_key({key}, {version})",
            f"c.delete({key}, {version})",
            f"c.delete_many({keys}) or 0",
            f"c.incr({key}, {chance.randrange(-3, 4)})",
            f"c.decr({key})",
            f"c.incr({key}, 2, ignore_key_check=True)",
            f"c.touch({key}, {seconds})",
            f"c.expire({key}, {seconds}, {version})",
            f"c.pexpire({key}, {seconds * 1000})",
            f"c.persist({key})",
            f"(left := c.ttl({key}, {version})) and round(left, -4)",
            f"(left := c.pttl({key})) and round(left, -7)",
            f"sorted(c.keys({pattern}, {version}))",
            f"sorted(c.iter_keys({pattern}, itersize=2))",
            f"c.delete_pattern({pattern}, itersize=2) if {chance.random() < 0.3} else 0",
            f"{lock}.acquire(blocking=False)",
            f"{lock}.locked(), {lock}.owned()",
            f"{lock}.owned() and {lock}.extend(10_000) and round(c.ttl('lock' + {key}), -4)",
            f"{lock}.owned() and {lock}.release() and None",
        ]
    )


def test_random_calls_from_three_processes_give_the_answers_of_django_redis(tmp_path: Path, redis_port: int) -> None:
    pytest.importorskip("django_redis")
    settings = {
        "DATABASES": {
            alias: {"ENGINE": "django_raftsqlite", "NAME": str(tmp_path / alias)} for alias in ("default", "cache")
        },
        "CACHES": {
            "default": CACHE,
            "redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"redis://127.0.0.1:{redis_port}"},
        },
    }
    chance = random.Random(choose_seed())
    with ExitStack() as stack:
        clients = [stack.enter_context(closing(Client(settings))) for _ in range(3)]
        for client in clients:
            opened = client("(locks := {}), (ours := caches['default']).get(0), (redis := caches['redis']).get(0)")
            assert opened == ({}, None, None)
        recent: list[str] = []
        for number in range(CALLS):
            call, client = random_call(chance), clients[number % 3]
            recent = [*recent[-20:], call]
            answers: list[Any] = [client(f"(c := {name}) and ({call})") for name in ("ours", "redis")]
            assert answers[0] == answers[1], "\n".join(recent)
