"""The files in deploy/: each is well-formed, and what it tells Django and gunicorn is right."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from django_raftsqlite.backend.configuration import configure
from django_raftsqlite.management.commands import raft
from django_raftsqlite.management.serve.served import NODE_STOP_SECONDS
from tests.support.deploy_files import DEPLOY, ROOT, command_of_image
from tests.support.sites import Site


def compose() -> dict[str, Any]:
    services = yaml.safe_load((DEPLOY / "docker" / "compose.yaml").read_text())["services"]
    assert len(services) == 3
    return dict(services)


def pod_template() -> dict[str, Any]:
    kinds = {each["kind"]: each for each in yaml.safe_load_all((DEPLOY / "kubernetes/statefulset.yaml").read_text())}
    return dict(kinds["StatefulSet"]["spec"]["template"]["spec"])


def containers(pod: str) -> list[dict[str, Any]]:
    """Those of a pod, their variables as Kubernetes fills them in."""
    template = pod_template()
    found = list(template["containers"])
    for container in found:
        for variable in container["env"]:
            value = variable.get("value", "")
            variable["value"] = value.replace("$(POD)", pod).replace("$(NAMESPACE)", "shop")
    return found


def environments() -> Iterator[tuple[str, str]]:
    """``RAFTSQLITE_DEFAULT`` of every process that the files start, and where it is from."""
    for name, service in compose().items():
        yield f"compose {name}", service["environment"]["RAFTSQLITE_DEFAULT"]
    for pod in ("raft-0", "raft-2"):
        for container in containers(pod):
            (text,) = [each["value"] for each in container["env"] if each["name"] == "RAFTSQLITE_DEFAULT"]
            yield f"{pod} {container['name']}", text


def options_of_image() -> Any:
    """The arguments of ``raft serve`` in that image."""
    words = command_of_image()
    assert words[:4] == ["python", "manage.py", "raft", "serve"]
    return raft.Command().create_parser("manage.py", "raft").parse_args(words[3:])


def test_every_process_is_given_settings_without_a_fault(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("RAFTSQLITE_DEFAULT", raising=False)
    seen = []
    for where, text in environments():
        # The paths are those of a machine that this one is not.
        here = re.sub(r'"(/[^"]*)"', lambda match: json.dumps(str(tmp_path) + match[1]), text)
        settings = json.loads(here)
        paths = [settings["NAME"], *settings["OPTIONS"]["tls"].values()]
        for path in map(Path, paths):
            path.parent.mkdir(parents=True, exist_ok=True)
        for path in map(Path, paths[1:]):
            path.touch()
        node = configure("default", {"ENGINE": "django_raftsqlite", **settings}).node
        if node.discovery is None:
            assert len(node.peers) == 3, where
            assert node.address in node.peers, where
        else:
            assert (node.discovery.expect, node.address[:4]) == (3, "raft"), where
        assert node.tls is not None, where
        seen.append((where, node.address))
    assert len(seen) == 3 + 2
    assert len({address for where, address in seen if where.startswith("compose node")}) == 3


@pytest.mark.slow
def test_gunicorn_takes_the_command_line_of_the_image(tmp_path: Path) -> None:
    program, *words = options_of_image().command
    site = Site(ROOT / "testproject", "project.settings")
    site.run("-m", program, "--check-config", *words, TESTPROJECT_DATA=str(tmp_path))


def test_every_platform_gives_the_web_server_and_then_the_node_the_time_to_end() -> None:
    image = options_of_image()
    assert int(image.command[image.command.index("--graceful-timeout") + 1]) < image.grace
    assert {service["stop_grace_period"] for service in compose().values()} == {
        f"{image.grace + NODE_STOP_SECONDS:g}s"
    }
    (web,) = pod_template()["containers"]
    until_no_requests_come = int(web["lifecycle"]["preStop"]["exec"]["command"][1])
    assert pod_template()["terminationGracePeriodSeconds"] == until_no_requests_come + image.grace + NODE_STOP_SECONDS


def test_members_are_found_before_they_are_ready_and_started_together() -> None:
    kinds = list(yaml.safe_load_all((DEPLOY / "kubernetes" / "statefulset.yaml").read_text()))
    (headless,) = [each for each in kinds if each["kind"] == "Service" and each["spec"].get("clusterIP") == "None"]
    (stateful,) = [each for each in kinds if each["kind"] == "StatefulSet"]
    assert headless["spec"]["publishNotReadyAddresses"] is True
    service, (port,) = headless["metadata"]["name"], headless["spec"]["ports"]
    for container in containers("raft-1"):
        (text,) = [each["value"] for each in container["env"] if each["name"] == "RAFTSQLITE_DEFAULT"]
        options = json.loads(text)["OPTIONS"]
        assert options["peers"] == f"dns+srv://_{port['name']}._tcp.{service}.shop.svc.cluster.local?expect=3"
        assert options["node"] == f"raft-1.{service}.shop.svc.cluster.local:{port['port']}"
    assert stateful["spec"]["replicas"] == 3
    assert stateful["spec"]["serviceName"] == headless["metadata"]["name"]
    assert stateful["spec"]["podManagementPolicy"] == "Parallel"
