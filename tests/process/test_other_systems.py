"""The test project on an emulation of macOS (``tests/support/macos``), and what Windows is told."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from urllib.error import URLError
from urllib.request import Request, urlopen

import pytest

from tests.support.ports import free_ports, free_range
from tests.support.printing import Printing

from .cluster import ROOT
from .running import DEADLINE, NODES, TESTPROJECT, Cluster, until

pytestmark = pytest.mark.timeout(400)

LONG = "a-folder-whose-name-alone-leaves-no-room-for-the-path-of-a-socket-" + "x" * 40
BALLAST = """from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("ledger", "0002_lists")]
    operations = [migrations.RunSQL("CREATE TABLE ballast AS SELECT zeroblob(10000000)")]
"""
"""Makes the database large enough for the syncs in the midst of a copy."""


class Mac:
    """A copy of the test project, in a folder with a long path."""

    def __init__(self, folder: Path) -> None:
        self.project = folder / LONG
        self.syncs = folder / "syncs"
        shutil.copytree(TESTPROJECT, self.project, ignore=shutil.ignore_patterns("data", ".raftsqlite"))

    def run(self, *words: str, **environment: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "manage.py", *words],
            cwd=self.project,
            env=os.environ | environment,
            capture_output=True,
            text=True,
            timeout=DEADLINE,
            check=False,
        )

    def manage(self, *words: str, **environment: str) -> str:
        """Run a command that must succeed, and return what it printed."""
        done = self.run(*words, **environment)
        assert done.returncode == 0, done.stdout + done.stderr
        assert "Traceback" not in done.stderr
        return done.stdout + done.stderr

    def synced(self) -> list[str]:
        """Return the paths that F_FULLFSYNC was called for; fail if a call did the wrong thing."""
        lines = self.syncs.read_text().splitlines()
        assert not [line for line in lines if line.startswith("wrong")]
        return lines


@pytest.fixture
def mac(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Mac:
    """Every Python that the test starts runs under the emulation. As on macOS, TMPDIR is long and behind a link."""
    made = Mac(tmp_path)
    (tmp_path / "private" / LONG).mkdir(parents=True)
    (tmp_path / "var").symlink_to("private")
    monkeypatch.setenv("TMPDIR", str(tmp_path / "var" / LONG))
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(map(str, (ROOT / "tests/support/macos", ROOT))))
    monkeypatch.setenv("MACOS_SYNCS", str(made.syncs))
    monkeypatch.setenv("PYTHONUNBUFFERED", "1")
    return made


def events(port: int, text: str | None = None) -> object:
    """Add an event if there is a text, or else list them; None while the server does not answer."""
    data = None if text is None else json.dumps({"text": text}).encode()
    try:
        with urlopen(Request(f"http://127.0.0.1:{port}/api/events/", data), timeout=DEADLINE) as answer:
            return json.load(answer)
    except URLError as error:
        if isinstance(error.reason, ConnectionRefusedError):
            return None
        raise


def test_on_macos_one_node_migrates_serves_and_is_backed_up_and_restored(mac: Mac) -> None:
    (mac.project / "ledger" / "migrations" / "0003_ballast.py").write_text(BALLAST)
    mac.manage("migrate")
    (port,) = free_ports(1)
    command = [sys.executable, "manage.py", "runserver", "--noreload", str(port)]
    with closing(Printing(command, folder=mac.project, environment={}, deadline=DEADLINE)) as server:
        until(lambda: events(port, "before"), lambda: repr(server.lines))
        mac.manage("raft", "backup", "--storage", "backups")
        assert events(port, "after")
        mac.manage("raft", "restore", "--storage", "backups", "--yes")
        assert events(port)["events"] == ["before"]
        assert server.end(signal.SIGINT) == 0
    synced = mac.synced()
    folder = mac.project / "data" / "db.sqlite3.raft"
    assert str(folder) in synced
    for part in ("-flat", "db.sqlite3-wal", "copy.sqlite3", "/data/backups"):
        assert any(part in path for path in synced), part
    assert not (folder / "socket").exists()


@pytest.mark.soak
def test_on_macos_the_tests_of_a_project_run_in_parallel(mac: Mac) -> None:
    assert "\nOK" in mac.manage("test", "ledger.tests.EndpointTests", "shop.tests.OrderingTests", "--parallel", "2")


@pytest.mark.soak
def test_on_macos_three_nodes_run_with_tls_and_are_backed_up_and_restored(mac: Mac) -> None:
    mac.manage("raft", "cert", "init")
    mac.manage("raft", "cert", "issue", "127.0.0.1")
    tls = {"certificate": "127.0.0.1.pem", "key": "127.0.0.1.key", "authority": "authority.pem"}
    with (mac.project / "project" / "settings.py").open("a") as settings:
        settings.write(f'DATABASES["default"]["OPTIONS"] = {{"tls": {tls}}}\n')
    with closing(Cluster(mac.project, free_range(2 * NODES), "--noreload", "--migrate")) as cluster:

        def manage(*words: str) -> str:
            folder = mac.project / ".raftsqlite"
            peers = [cluster.raft_address(node) for node in range(1, NODES + 1)]
            options = {"node": peers[0], "peers": peers, "secret": (folder / "secret").read_text().strip()}
            told = {"NAME": str(folder / "node1" / "default.sqlite3"), "OPTIONS": options}
            return mac.manage(*words, RAFTSQLITE_DEFAULT=json.dumps(told))

        def all_have(*texts: str) -> None:
            nodes = range(1, NODES + 1)
            until(lambda: all(cluster.events(node) == [*texts] for node in nodes), lambda: repr(cluster.lines))

        cluster.wait_for(r"^migrate \| .*shop\.0001_initial\.\.\. OK")
        cluster.ready()
        assert events(cluster.port, "before")
        manage("raft", "backup", "copy.sqlite3")
        assert events(cluster.port + 1, "after")
        manage("raft", "restore", "copy.sqlite3", "--yes")
        all_have("before")
        manage("raft", "verify")
        assert cluster.end(signal.SIGINT) == 0
    assert not [line for line in cluster.lines if "Traceback" in line]
    assert len({path for path in mac.synced() if path.endswith("-flat")}) == NODES


@pytest.mark.parametrize("verb", [["only", "job"], ["once", "job", "--every", "day"]], ids=lambda words: words[0])
def test_on_macos_what_needs_linux_says_so_before_it_does_anything(mac: Mac, verb: list[str]) -> None:
    done = mac.run("raft", *verb, "--", "touch", "ran")
    (said,) = done.stderr.splitlines()
    assert done.returncode == 1 and "need Linux" in said
    assert not (mac.project / "ran").exists() and not list((mac.project / "data").iterdir())


@pytest.mark.parametrize("apps", [[], ["django_raftsqlite"]], ids=["as the engine", "as an application"])
def test_on_windows_the_backend_says_what_to_use_instead(tmp_path: Path, apps: list[str]) -> None:
    databases = {"default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3"}}
    (tmp_path / "settings.py").write_text(f"INSTALLED_APPS = {apps}\nDATABASES = {databases}\n")
    program = (
        "import os, sys; from django.core.management import execute_from_command_line; import django.db.models\n"
        "del os.register_at_fork; sys.modules.update(fcntl=None, pwd=None, resource=None)\n"
        "execute_from_command_line(['manage.py', 'migrate', '--settings', 'settings'])"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE, check=False
    )
    said = done.stderr.splitlines()[-1]
    assert done.returncode == 1 and "WSL 2" in said and "django.db.backends.sqlite3" in said
    assert "available database backend" not in done.stderr
