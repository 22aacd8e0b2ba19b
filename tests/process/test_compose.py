"""deploy/docker/compose.yaml outside of containers: its services' own commands and settings, on loopback."""

from __future__ import annotations

import json
import signal
import urllib.request
from pathlib import Path
from typing import Any

import pytest
import yaml

from django_raftsqlite.management.init.certificates import init_authority, issue_certificate
from tests.support.deploy_files import command_of_image
from tests.support.ports import free_ports
from tests.support.printing import Printing
from tests.support.sites import Site

from .cluster import ROOT, TESTPROJECT, wait_until

NODES = ("node1", "node2", "node3")
DEADLINE = 90.0


class Service:
    """One of the services: what containers give to it (names, volumes, ports) is found on this machine instead."""

    def __init__(self, name: str, folder: Path, addresses: dict[str, str]) -> None:
        self._service = yaml.safe_load((ROOT / "deploy/docker/compose.yaml").read_text())["services"][name]
        (volume,) = [each.partition(":")[0] for each in self._service["volumes"] if each.endswith(":/srv/data")]
        self.data = folder / volume
        self.data.mkdir(exist_ok=True)
        (port,) = free_ports(1)
        self.url = f"http://localhost:{port}"
        self._instead = {
            **addresses,
            "/srv/data": str(self.data),
            "/run/raft": str(folder / "raft"),
            "0.0.0.0:8000": f"127.0.0.1:{port}",
            "http://localhost:8000": self.url,
        }
        environment = {
            **{key: self._here(value) for key, value in self._service["environment"].items()},
            "TESTPROJECT_DATA": str(self.data),
            "TESTPROJECT_DEBUG": "0",
            "HOME": str(self.data),
        }
        self.site = Site(TESTPROJECT, "project.settings", environment=environment, deadline=DEADLINE)

    def _here(self, text: str) -> str:
        for there, here in self._instead.items():
            text = text.replace(there, here)
        return text

    def run(self, command: list[str] | None = None) -> Printing:
        """The image's command, or another one in its place, as ``docker compose exec`` has it."""
        program, *words = command or command_of_image()
        assert program == "python"
        return self.site.start_python(*map(self._here, words))

    def is_healthy(self) -> bool:
        """What its health check says."""
        kind, program, *words = self._service["healthcheck"]["test"]
        assert (kind, program) == ("CMD", "python")
        return self.site.run(*map(self._here, words), status=None).status == 0


def ask(url: str, body: object = None) -> Any:
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(url, data, timeout=20) as answer:
        return json.load(answer)


@pytest.mark.timeout(300)
@pytest.mark.soak
def test_the_services_of_the_compose_file_make_a_site(tmp_path: Path, request: pytest.FixtureRequest) -> None:
    """Three nodes with certificates, `migrate` once, and web servers that are healthy and have the same."""
    ports = free_ports(len(NODES))
    addresses = {f"{node}:7100": f"127.0.0.1:{port}" for node, port in zip(NODES, ports, strict=True)}
    init_authority(tmp_path / "raft", "compose", 1)
    for node in NODES:
        issue_certificate(tmp_path / "raft", [node, "127.0.0.1"], 1, tmp_path / "raft")

    services = [Service(node, tmp_path, addresses) for node in NODES]
    for service in services:
        request.addfinalizer(service.site.close)
    containers = [service.run() for service in services]
    for service in services:
        wait_until(lambda: f"not healthy: {[container.lines for container in containers]}", service.is_healthy, 60)
    services[0].run(["python", "manage.py", "migrate"]).finish()

    assert ask(f"{services[0].url}/api/events/", {"text": "from node1"})["text"] == "from node1"
    assert ask(f"{services[2].url}/api/events/?reads=leader") == {"events": ["from node1"]}

    for process in containers:
        assert process.end(signal.SIGTERM) == 0, process.lines
