"""Redis to be measured against."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from tests.process.cluster import wait_until
from tests.support.ports import free_ports

REDIS = "Redis"


class RedisMissing(Exception):
    """It cannot be had here; the text says why."""


@contextlib.contextmanager
def redis(folder: Path) -> Iterator[int]:
    """A server of its own, on this port of loopback. Raises RedisMissing."""
    program = shutil.which("redis-server") or install()
    (port,) = free_ports(1)
    words = [program, "--bind", "127.0.0.1", "--port", str(port), "--dir", str(folder)]
    server = subprocess.Popen(words, stdout=subprocess.DEVNULL)
    try:
        import redis as client

        def answers() -> bool:
            with contextlib.suppress(client.ConnectionError):
                return bool(client.Redis(port=port).ping())
            return False

        wait_until("Redis answers", answers)
        yield port
    except ImportError:
        raise RedisMissing("its client is not installed (redis, extra `bench`)") from None
    finally:
        server.terminate()
        server.wait(10)


def install() -> str:
    """Have Debian install it, without a service."""
    if os.geteuid() != 0 or shutil.which("apt-get") is None:
        raise RedisMissing("it is not installed (apt-get install redis-server)")
    environment = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "RUNLEVEL": "1"}
    done = None
    for words in (["update", "-q"], ["install", "-q", "-y", "--no-install-recommends", "redis-server"]):
        done = subprocess.run(
            ["apt-get", *words], env=environment, capture_output=True, text=True, check=False, timeout=600
        )
    program = shutil.which("redis-server")
    if program is None:
        raise RedisMissing(f"apt-get install redis-server: {done.stderr.strip() if done else ''}")
    return program
