"""Members with host names stay together while DNS fails, and report what only an operator can mend."""

from __future__ import annotations

import asyncio
import socket
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.registry import close_node, open_node
from django_raftsqlite.core.raft.config import RaftConfig
from django_raftsqlite.core.raft.net import transport
from django_raftsqlite.ops.verdict import findings_of
from tests.support.endpoints import SECRET, Endpoint, joined
from tests.support.nodes import eventually
from tests.support.ports import free_ports


class Names:
    """A resolver that knows ``records``, and answers only while ``awake`` is set."""

    def __init__(self) -> None:
        self.records = {"a.test": "127.0.0.1", "b.test": "127.0.0.1"}
        self.peers = tuple(f"{name}:{port}" for name, port in zip(self.records, free_ports(2), strict=True))
        self.asked: list[str] = []
        self.awake = threading.Event()
        self.awake.set()

    def getaddrinfo(self, host: str, port: int, *_: Any, **__: Any) -> list[Any]:
        self.asked.append(host)
        self.awake.wait()
        if (address := self.records.get(host)) is None:
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 6, "", (address, port))]


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> Names:
    names = Names()
    monkeypatch.setattr(socket, "getaddrinfo", names.getaddrinfo)
    monkeypatch.setattr(transport, "_OWN_NAME_SOON_SECONDS", 0.1)
    return names


def endpoint(names: Names, number: int) -> Endpoint:
    return Endpoint(RaftConfig(names.peers[number], names.peers, Path(), secret=SECRET, election_timeout=0.1))


@pytest.mark.parametrize("failure", ["error", "silence"])
def test_members_connect_again_while_dns_is_down(names: Names, failure: str) -> None:
    async def main() -> None:
        async with endpoint(names, 0) as one, endpoint(names, 1) as two:
            await joined(one, two)
            (names.records if failure == "error" else names.awake).clear()
            names.asked.clear()
            try:
                for _ in range(3):
                    two.transport.renew()
                    assert not two.transport.connected
                    await joined(one, two)
                assert failure == "error" or names.asked.count("a.test") <= 2, "one waiting thread on each member"
            finally:
                names.awake.set()

    asyncio.run(main())


def test_a_new_address_replaces_the_last_one(names: Names) -> None:
    async def main() -> None:
        async with endpoint(names, 1) as two:
            for names.records["a.test"] in ("127.0.0.1", "127.0.0.2"):
                async with endpoint(names, 0) as one:
                    await joined(one, two)

    asyncio.run(main())


@pytest.fixture
def config(names: Names, tmp_path: Path) -> Iterator[NodeConfig]:
    config = NodeConfig(name=tmp_path / "db", address=names.peers[1], peers=names.peers, secret=SECRET, durable=False)
    yield config
    close_node(config.name)


@pytest.mark.parametrize(
    ("records", "said"),
    [
        ({"b.test": "127.0.0.2"}, "address 127.0.0.2, but this node still listens on 127.0.0.1: restart its service"),
        ({"a.test": None}, "DNS gives no address for a.test"),
    ],
)
def test_the_status_names_a_problem_with_dns_while_it_lasts(
    names: Names, config: NodeConfig, records: dict[str, Any], said: str
) -> None:
    node, before = open_node(config), names.records

    def is_said() -> bool:
        return any(said in finding.text for finding in findings_of(node.status(), 0))

    assert not is_said()
    names.records = before | records
    eventually(is_said, "the status names the problem")
    names.records = before
    eventually(lambda: not is_said(), "the status forgets it")
