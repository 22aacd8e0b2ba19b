"""The test project on an emulation of macOS (``tests/support/macos``), and what Windows is told."""

from __future__ import annotations

import json
import os
import signal
from contextlib import closing
from pathlib import Path
from urllib.error import URLError
from urllib.request import Request, urlopen

import pytest

from tests.support.ports import free_ports, free_range
from tests.support.sites import Site

from .cluster import ROOT, wait_until
from .running import DEADLINE, NODES, Runcluster, copy_of_testproject

pytestmark = pytest.mark.timeout(400)

LONG = "a-folder-whose-name-alone-leaves-no-room-for-the-path-of-a-socket-" + "x" * 40
BALLAST = """from django.db import migrations

class Migration(migrations.Migration):
    dependencies = [("ledger", "0002_lists")]
    operations = [migrations.RunSQL("CREATE TABLE ballast AS SELECT zeroblob(10000000)")]
"""
"""Makes the database large enough for the syncs in the midst of a copy."""


def manage(mac: Site, *words: str, **environment: str) -> str:
    """Run a command that must succeed, and return what it printed."""
    done = mac.manage(*words, **environment)
    assert "Traceback" not in done.stderr
    return done.with_stderr


def synced_by(mac: Site) -> list[str]:
    """Return the paths that F_FULLFSYNC was called for; fail if a call did the wrong thing."""
    lines = Path(mac.environment["MACOS_SYNCS"]).read_text().splitlines()
    assert not [line for line in lines if line.startswith("wrong")]
    return lines


@pytest.fixture
def mac(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Site:
    """Every Python that the test starts runs under the emulation. As on macOS, TMPDIR is long and behind a link."""
    (tmp_path / "private" / LONG).mkdir(parents=True)
    (tmp_path / "var").symlink_to("private")
    monkeypatch.setenv("TMPDIR", str(tmp_path / "var" / LONG))
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(map(str, (ROOT / "tests/support/macos", ROOT))))
    monkeypatch.setenv("MACOS_SYNCS", str(tmp_path / "syncs"))
    monkeypatch.setenv("PYTHONUNBUFFERED", "1")
    return copy_of_testproject(tmp_path / LONG)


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


def test_on_macos_one_node_migrates_serves_and_is_backed_up_and_restored(mac: Site) -> None:
    (mac.folder / "ledger" / "migrations" / "0003_ballast.py").write_text(BALLAST)
    manage(mac, "migrate")
    (port,) = free_ports(1)
    with closing(mac.start("runserver", "--noreload", str(port))) as server:
        wait_until(server.tail, lambda: events(port, "before"), DEADLINE)
        manage(mac, "raft", "backup", "--storage", "backups")
        assert events(port, "after")
        manage(mac, "raft", "restore", "--storage", "backups", "--yes")
        assert events(port)["events"] == ["before"]
        assert server.end(signal.SIGINT) == 0
    synced = synced_by(mac)
    folder = mac.folder / "data" / "db.sqlite3.raft"
    assert str(folder) in synced
    for part in ("-flat", "db.sqlite3-wal", "copy.sqlite3", "/data/backups"):
        assert any(part in path for path in synced), part
    assert not (folder / "socket").exists()


@pytest.mark.soak
def test_on_macos_the_tests_of_a_project_run_in_parallel(mac: Site) -> None:
    assert "\nOK" in manage(mac, "test", "ledger.tests.EndpointTests", "shop.tests.OrderingTests", "--parallel", "2")


@pytest.mark.soak
def test_on_macos_three_nodes_run_with_tls_and_are_backed_up_and_restored(mac: Site) -> None:
    manage(mac, "raft", "cert", "init")
    manage(mac, "raft", "cert", "issue", "127.0.0.1")
    tls = {"certificate": "127.0.0.1.pem", "key": "127.0.0.1.key", "authority": "authority.pem"}
    mac.append("project/settings.py", f'DATABASES["default"]["OPTIONS"] = {{"tls": {tls}}}\n')
    with closing(Runcluster(mac.folder, free_range(2 * NODES), "--noreload", "--migrate")) as cluster:

        def on_node_1(*words: str) -> str:
            folder = mac.folder / ".raftsqlite"
            peers = [cluster.raft_address(node) for node in range(1, NODES + 1)]
            options = {"node": peers[0], "peers": peers, "secret": (folder / "secret").read_text().strip()}
            told = {"NAME": str(folder / "node1" / "default.sqlite3"), "OPTIONS": options}
            return manage(mac, *words, RAFTSQLITE_DEFAULT=json.dumps(told))

        def all_have(*texts: str) -> None:
            nodes = range(1, NODES + 1)
            wait_until(cluster.tail, lambda: all(cluster.events(node) == [*texts] for node in nodes), DEADLINE)

        cluster.wait_for(r"^migrate \| .*shop\.0001_initial\.\.\. OK")
        cluster.ready()
        assert events(cluster.port, "before")
        on_node_1("raft", "backup", "copy.sqlite3")
        assert events(cluster.port + 1, "after")
        on_node_1("raft", "restore", "copy.sqlite3", "--yes")
        all_have("before")
        on_node_1("raft", "verify")
        assert cluster.end(signal.SIGINT) == 0
    assert not [line for line in cluster.lines if "Traceback" in line]
    assert len({path for path in synced_by(mac) if path.endswith("-flat")}) == NODES


@pytest.mark.parametrize("verb", [["only", "job"], ["once", "job", "--every", "day"]], ids=lambda words: words[0])
def test_on_macos_what_needs_linux_says_so_before_it_does_anything(mac: Site, verb: list[str]) -> None:
    done = mac.manage("raft", *verb, "--", "touch", "ran", status=1)
    (said,) = done.stderr.splitlines()
    assert "need Linux" in said
    assert not (mac.folder / "ran").exists() and not list((mac.folder / "data").iterdir())


@pytest.mark.parametrize("apps", [[], ["django_raftsqlite"]], ids=["as the engine", "as an application"])
def test_on_windows_the_backend_says_what_to_use_instead(tmp_path: Path, apps: list[str]) -> None:
    databases = {"default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3"}}
    site = Site(tmp_path, files={"settings.py": f"INSTALLED_APPS = {apps}\nDATABASES = {databases}\n"})
    program = (
        "import os, sys; from django.core.management import execute_from_command_line; import django.db.models\n"
        "del os.register_at_fork; sys.modules.update(fcntl=None, pwd=None, resource=None)\n"
        "execute_from_command_line(['manage.py', 'migrate', '--settings', 'settings'])"
    )
    done = site.run("-c", program, status=1)
    said = done.stderr.splitlines()[-1]
    assert "WSL 2" in said and "django.db.backends.sqlite3" in said
    assert "available database backend" not in done.stderr
