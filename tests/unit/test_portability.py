"""What macOS needs of single parts. ``tests/process/test_other_systems.py`` runs a whole project."""

from __future__ import annotations

import errno
import fcntl
import os
import re
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

import django_raftsqlite
from django_raftsqlite.core.common import files
from django_raftsqlite.core.node.attach import wire
from django_raftsqlite.core.raft.storage.log import RaftLog
from django_raftsqlite.core.sqlite.determinism.connections import open_writer

PACKAGE = Path(django_raftsqlite.__file__).parent


def watch_syncs(monkeypatch: pytest.MonkeyPatch, *, full: bool, failure: int | None = None) -> list[str]:
    """Record the sync calls, on a system with or without F_FULLFSYNC, which may fail with an error number."""
    calls: list[str] = []

    def control(_descriptor: int, _command: int) -> None:
        calls.append("full")
        if failure is not None:
            raise OSError(failure, os.strerror(failure))

    monkeypatch.setattr(files, "_FULL_SYNC", 51 if full else None)
    monkeypatch.setattr(fcntl, "fcntl", control)
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, lambda _descriptor, name=name: calls.append(name), raising=False)
    if full:
        monkeypatch.delattr(os, "fdatasync")
    return calls


@pytest.mark.parametrize(("full", "wanted"), [(False, ["fsync", "fdatasync"]), (True, ["full", "full"])])
def test_a_sync_is_one_call_and_the_full_one_where_that_exists(
    monkeypatch: pytest.MonkeyPatch, full: bool, wanted: list[str]
) -> None:
    calls = watch_syncs(monkeypatch, full=full)
    files.sync_descriptor(-1)
    files.sync_descriptor(-1, data_only=True)
    assert calls == wanted


@pytest.mark.parametrize("failure", [errno.ENOTSUP, errno.EINVAL, errno.ENOTTY])
def test_a_file_system_that_refuses_the_full_sync_gets_fsync(monkeypatch: pytest.MonkeyPatch, failure: int) -> None:
    calls = watch_syncs(monkeypatch, full=True, failure=failure)
    files.sync_descriptor(-1, data_only=True)
    assert calls == ["full", "fsync"]


@pytest.mark.parametrize("failure", [errno.EIO, errno.ENOSPC])
def test_a_full_sync_that_fails_is_not_covered_up_by_another(monkeypatch: pytest.MonkeyPatch, failure: int) -> None:
    calls = watch_syncs(monkeypatch, full=True, failure=failure)
    with pytest.raises(OSError, match=os.strerror(failure)):
        files.sync_descriptor(-1)
    assert calls == ["full"]


def test_sqlite_is_asked_for_full_syncs_of_the_database_and_of_the_log(tmp_path: Path) -> None:
    with closing(open_writer(tmp_path / "db.sqlite3", ())) as writer, closing(RaftLog(tmp_path / "log")) as log:
        assert writer.pragma("fullfsync") == 1
        assert log._execute("PRAGMA fullfsync") == [(1,)]


def test_no_module_syncs_on_its_own_or_sends_a_file_to_a_file() -> None:
    calls = re.compile(r"\bos\.(fsync|fdatasync|sendfile)\b")
    found = [str(path.relative_to(PACKAGE)) for path in PACKAGE.rglob("*.py") if calls.search(path.read_text())]
    # The steps of deploy.sh run on Linux only, and without this package.
    assert sorted(found) == ["core/common/files.py", "management/deploy_steps/files.py"]


@pytest.mark.parametrize("proc", [True, False], ids=["with /proc", "without /proc"])
def test_a_socket_with_a_long_path_is_reached_and_leaves_no_link_behind(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, proc: bool
) -> None:
    folder = tmp_path / ("x" * 120)
    folder.mkdir()
    if not proc:
        monkeypatch.setattr(wire, "DESCRIPTORS", tmp_path / "absent")
    with ExitStack() as stack:
        stop, stopper = map(stack.enter_context, wire.pair())
        listener = stack.enter_context(wire.listen(folder, 0o660))
        client = stack.enter_context(wire.connect(folder))
        accepted = stack.enter_context(wire.accept(listener, stop))
        wire.send(client, ["ping"])
        assert wire.receive(accepted) == ["ping"]
        stopper.close()
        assert wire.accept(listener, stop) is None
    assert (folder / wire.SOCKET_NAME).stat().st_mode & 0o777 == 0o660
    with wire.address(folder) as where:
        assert len(where) <= wire.MAX_SOCKET_PATH
    assert proc or not Path(where).parents[1].exists()
