"""``manage.py raft`` and ``manage.py runcluster``, ``dbshell``, and what processes of one node do together."""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
import tempfile
from collections.abc import Callable, Iterator
from io import StringIO
from itertools import chain, count, repeat
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError, call_command, execute_from_command_line
from django.db import OperationalError, connections, transaction

from django_raftsqlite import __version__, retry
from django_raftsqlite.backend.client import DatabaseClient
from django_raftsqlite.core.exceptions import Unavailable
from django_raftsqlite.management import context
from django_raftsqlite.management.commands import runcluster
from django_raftsqlite.management.text import at_work, render
from django_raftsqlite.status import has_leader
from django_raftsqlite.storage import GroupStorage
from tests.support.printing import Printing

pytestmark = pytest.mark.slow

TESTPROJECT = Path(__file__).resolve().parents[3] / "testproject"
VERBS = "django_raftsqlite.management.verbs"
DEADLINE = 30.0

STATUS: dict[str, Any] = {
    "node": "127.0.0.1:7102",
    "name": "/srv/n2/db.sqlite3",
    "role": "follower",
    "reason": None,
    "leader": "127.0.0.1:7101",
    "leader_reachable": True,
    "term": 3,
    "commit_index": 90,
    "applied_index": 88,
    "version": 77,
    "digest": "d" * 64,
    "protocol": {"used": 2, "speaks": [1, 2], "waits_for": []},
    "members": [
        {"address": "127.0.0.1:7101", "role": "leader", "reachable": True, "applied": 90, "lag": 0, "version": 78},
        {"address": "127.0.0.1:7103", "role": None, "reachable": False, "applied": None, "lag": None},
    ],
    "host": {"pid": 4711, "attached": [1, 2]},
    "lease": None,
}


class FakeNode:
    """A node that is looked at only."""

    def __init__(self, status: dict[str, Any]) -> None:
        self._status = status
        self.closed = False

    def status(self) -> dict[str, Any]:
        return self._status

    def read_barrier(self, *, timeout: float) -> None:
        if self._status["applied_index"] < 90:
            raise Unavailable("the node has not applied log index 90", "too slow")

    def close(self) -> None:
        self.closed = True


def shown(*arguments: str) -> str:
    out = StringIO()
    call_command("raft", *arguments, stdout=out)
    return out.getvalue()


def test_version_is_that_of_this_package(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as caught:
        execute_from_command_line(["manage.py", "raft", "--version"])
    assert caught.value.code == 0
    assert capsys.readouterr().out == f"{__version__}\n"


@pytest.mark.parametrize("verb", ["status --wait 600", "status --watch", "keys list a", "worker"])
def test_a_verb_refuses_an_unknown_database_at_once(verb: str) -> None:
    with pytest.raises(CommandError, match="there is no database 'nope'") as caught:
        shown(*verb.split(), "--database", "nope")
    assert caught.value.returncode == (2 if "keys" in verb else 1), "for keys, 1 means that a key is missing"


def test_a_wrong_setting_is_one_line_on_the_command_line(capsys, monkeypatch) -> None:
    monkeypatch.setattr(f"{VERBS}.restore.run", lambda _: GroupStorage(database="nope").store)
    with pytest.raises(SystemExit, match="1"):
        execute_from_command_line(["manage.py", "raft", "restore"])
    [line] = capsys.readouterr().err.splitlines()
    assert line.startswith("CommandError: STORAGES: GroupStorage needs the django_raftsqlite database 'nope'.")
    with pytest.raises(ImproperlyConfigured):
        shown("restore")


class VerifyingNode(FakeNode):
    """Its members answer one after the other, and the last one forgets what it found."""

    def __init__(self, *digests: str | None, **last: Any) -> None:
        super().__init__({})
        self._digests = digests
        self._last = last
        self._asked = 0

    def verify(self, *, timeout: float) -> str:
        assert timeout > 0
        return "aa"

    def status(self) -> dict[str, Any]:
        self._asked += 1
        members = []
        for number, digest in enumerate(self._digests):
            found = {"id": "aa", "index": 90, "digest": digest, "bytes": 5, "seconds": 0.1, "problem": None}
            verified: dict[str, Any] = found if number < self._asked else {**found, "id": "of an earlier one"}
            members.append({"address": f"n{number}", "reachable": True, "failed": None, "verified": verified})
        members[-1].update(self._last)
        if self._asked > len(members):
            members[0]["verified"] = None
        return {"members": members}


@pytest.mark.parametrize(
    ("node", "status", "answers"),
    [
        (VerifyingNode("d" * 64, "d" * 64, "d" * 64), 0, ["equal", "equal", "equal"]),
        (VerifyingNode("d" * 64, "e" * 64, "d" * 64), 1, ["equal", "DIFFERENT", "equal"]),
        (VerifyingNode("d" * 64, "e" * 64), 1, ["differs", "differs"]),
        (VerifyingNode("d" * 64, "d" * 64, None, reachable=False, verified=None), 2, ["equal", "equal", "no answer"]),
        (VerifyingNode("d" * 64, "d" * 64, None, suspect="why", verified=None), 2, ["equal", "equal", "suspect"]),
        (VerifyingNode("d" * 64, "d" * 64, None, stuck="why", verified=None), 2, ["equal", "equal", "no answer"]),
        (VerifyingNode("d" * 64, "d" * 64, None), 2, ["equal", "equal", "at work"]),
    ],
)
def test_verify_shows_what_each_member_found_and_says_so_by_its_exit_status(
    monkeypatch: pytest.MonkeyPatch, node: VerifyingNode, status: int, answers: list[str]
) -> None:
    monkeypatch.setattr(context, "attach_node", lambda _config: node)
    for form in ("table", "json"):
        out = StringIO()
        node._asked = 0
        arguments = ["raft", "verify", "--timeout", "1", "--format", form]
        if status:
            with pytest.raises(SystemExit) as exit_:
                call_command(*arguments, stdout=out)
            assert exit_.value.code == status
        else:
            call_command(*arguments, stdout=out)
        if form == "json":
            assert [each["answer"] for each in json.loads(out.getvalue())] == answers
        else:
            lines = out.getvalue().splitlines()
            assert lines[0].split() == ["member", "content", "log", "index", "hash", "bytes", "seconds"]
            for line, answer in zip(lines[1:], answers, strict=False):
                assert answer in line
    assert node.closed


@pytest.mark.parametrize(
    ("arguments", "options", "reason"),
    [((), {}, "no process hosts"), (("--database", "gone"), {}, "no database"), ((), {"timeout": -1}, "timeout")],
)
def test_verify_that_cannot_run_does_not_look_like_a_difference(
    monkeypatch: pytest.MonkeyPatch, arguments: tuple[str, ...], options: dict[str, Any], reason: str
) -> None:
    monkeypatch.setattr(context, "attach_node", lambda _config: None)
    monkeypatch.setitem(connections.settings, "default", {**connections.settings["default"], "OPTIONS": options})
    with pytest.raises(CommandError, match=reason) as error:
        shown("verify", *arguments)
    assert error.value.returncode == 2


def test_status_watch_outlasts_a_restart_of_the_node_and_ends_with_ctrl_c(monkeypatch: pytest.MonkeyPatch) -> None:
    nodes = [FakeNode(STATUS), None, FakeNode(STATUS), KeyboardInterrupt]
    monkeypatch.setattr(context, "attach_node", Mock(side_effect=nodes))
    monkeypatch.setattr(f"{VERBS}.status.WATCH_POLL_SECONDS", 0)
    out, err = StringIO(), StringIO()
    call_command("raft", "status", "--watch", stdout=out, stderr=err)
    assert out.getvalue().count(render("default", STATUS)) == 2
    assert "no process hosts" in err.getvalue()


def test_status_wait_returns_when_the_node_has_caught_up_or_says_what_is_missing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lagging = FakeNode({**STATUS, "ready": True})
    ready = FakeNode({**STATUS, "ready": True, "commit_index": 95, "applied_index": 90})
    monkeypatch.setattr(context, "attach_node", Mock(side_effect=[None, lagging, ready, ready, lagging]))
    monkeypatch.setattr(f"{VERBS}.status.WAIT_POLL_SECONDS", 0)
    assert json.loads(shown("status", "--wait", "60", "--format", "json"))["applied_index"] == 90
    with pytest.raises(CommandError, match="not applied log index 90") as error:
        shown("status", "--wait", "0")
    assert error.value.returncode == 1


@pytest.mark.parametrize("removed", [True, False])
def test_systemd_restarts_a_node_that_failed_unless_it_was_removed(
    monkeypatch: pytest.MonkeyPatch, removed: bool
) -> None:
    node = Mock(status=lambda: {"role": "failed", "reason": "why", "removed": removed})
    monkeypatch.setattr("django_raftsqlite.management.serve.hosting.open_node", lambda _config: node)
    monkeypatch.setattr(f"{VERBS}.node.StopSignals", lambda *_signals: Mock(within=lambda _seconds: False))
    with pytest.raises(CommandError, match="stopped itself: why") as error:
        shown("node")
    assert error.value.returncode == (3 if removed else 1)


def test_snapshot_tells_what_the_host_did_or_why_not(monkeypatch: pytest.MonkeyPatch) -> None:
    class Node(FakeNode):
        refused: str | None = None

        def snapshot(self, *, timeout: float) -> str:
            assert timeout == 3
            if self.refused is not None:
                raise Unavailable(self.refused, "too slow")
            return "it is cut"

    node = Node({})
    monkeypatch.setattr(context, "attach_node", lambda _config: node)
    assert shown("snapshot", "--timeout", "3") == "it is cut\n"
    assert node.closed
    node.refused = "the disk is slow"
    with pytest.raises(CommandError, match="the disk is slow") as error:
        shown("snapshot", "--timeout", "3")
    assert error.value.returncode == 1


class Manage(Printing):
    """A ``manage.py`` in a process of its own."""

    def __init__(self, data: Path, *arguments: str) -> None:
        # What `raft` says is seen at once, also in a pipe; print() in a shell is not.
        unbuffered = [] if arguments[0] == "raft" else ["-u"]
        super().__init__(
            [sys.executable, *unbuffered, "-W", "error", "manage.py", *arguments],
            folder=TESTPROJECT,
            environment={"TESTPROJECT_DATA": str(data)},
            deadline=DEADLINE,
        )


@pytest.fixture
def manage(tmp_path: Path) -> Iterator[Callable[..., Manage]]:
    started: list[Manage] = []

    def start(*arguments: str) -> Manage:
        started.append(Manage(tmp_path, *arguments))
        return started[-1]

    yield start
    for process in started:
        process.close()


# raft status -------------------------------------------------------------------------------------------------


def test_status_is_an_aligned_table_of_the_node_and_its_members() -> None:
    assert render("default", STATUS).splitlines() == [
        "database       default  /srv/n2/db.sqlite3",
        "node           127.0.0.1:7102",
        "role           follower",
        "leader         127.0.0.1:7101",
        "term           3",
        "commit index   90",
        "applied index  88",
        "version        77",
        f"digest         {'d' * 64}",
        "protocol       2",
        "host           process 4711, 2 attached",
        "write lock     free",
        "",
        "member          role    reachable  applied  lag  version  digest  voter",
        "127.0.0.1:7101  leader  yes        90       0    78       ?       yes",
        "127.0.0.1:7103  ?       NO         ?        ?    ?        ?       ?",
    ]


def test_the_status_says_how_far_the_others_are() -> None:
    members = [
        {"address": "a:1", "reachable": True, "round_trip": None},
        {"address": "b:1", "reachable": True, "round_trip": 0.0004},
        {"address": "c:1", "reachable": False, "round_trip": 0.1502},
    ]
    far = render("x", {**STATUS, "election_timeout": 1.502, "members": members})
    assert "elections      after 1.502 s; round trips: c:1 150 ms\n" in far
    assert "elections      after 0.4 s\n" in render("x", {**STATUS, "election_timeout": 0.4, "members": members[:2]})


def test_the_status_says_for_whom_the_next_protocol_waits() -> None:
    waits = {"used": 1, "speaks": [1, 2], "waits_for": ["a:1 speaks 1 at most", "b:1 has not been heard from"]}
    line = "protocol       1, and 2 when all members speak it: a:1 speaks 1 at most, b:1 has not been heard from"
    assert line in render("x", {**STATUS, "protocol": waits})


def test_the_status_says_who_is_reluctant_to_lead() -> None:
    member = {"address": "127.0.0.1:7103", "role": "follower", "reachable": True, "reluctant": True}
    text = render("x", {**STATUS, "host": {"pid": 4711, "reluctant": True}, "members": [member]})
    assert "host           process 4711, reluctant to lead" in text
    assert "127.0.0.1:7103  follower, reluctant to lead  yes" in text


def test_status_shows_how_much_is_kept_of_requests() -> None:
    kept = {**STATUS, "origins": 3, "outcomes": 12, "parted": 0}
    assert "requests       12 outcomes kept for 3 processes\n" in render("x", kept)
    assert "12 outcomes kept for 3 processes, parts of 2 transactions\n" in render("x", {**kept, "parted": 2})


def test_status_shows_the_size_of_the_wal_and_who_keeps_it() -> None:
    assert "WAL            96.0 MiB" in render("x", {**STATUS, "wal_bytes": 96 * 2**20, "oldest_snapshot": None})
    table = render("x", {**STATUS, "wal_bytes": 96 * 2**20, "oldest_snapshot": 75.3})
    assert "WAL            96.0 MiB, oldest reader of process 4711 for 75 s" in table


def test_status_shows_the_log_and_snapshots_on_their_way() -> None:
    log = {"entries": 301, "first_index": 1700, "bytes": 5 * 2**19}
    assert "Raft log       301 entries from 1700 on, 2.5 MiB\n" in render("x", {**STATUS, "log": log})
    assert "2.5 MiB, truncated 2 min ago\n" in render("x", {**STATUS, "log": {**log, "synced_ago": 130.0}})
    transfer = {"index": 12, "bytes": 2**20, "size": 4 * 2**20}
    told = {"sending": [{"to": "a:1", **transfer}], "receiving": {"from": "b:2", "phase": "receiving", **transfer}}
    table = render("x", {**STATUS, "snapshots": {**told, "problem": "no space"}})
    assert "snapshot       to a:1: 1.0 of 4.0 MiB (log index 12) sent\n" in table
    assert "snapshot       from b:2: 1.0 of 4.0 MiB (log index 12) here, receiving\n" in table
    assert "snapshot       no space\n" in table


def test_the_status_says_how_far_a_member_is_that_catches_up() -> None:
    def line(**told: object) -> str:
        told = {"entries": 7000, "bytes": None, "size": None, "phase": None, "seconds": None, **told}
        members = [{"address": "a:1", "catching_up": told}, {"address": "b:1", "catching_up": None}]
        lines = render("x", {**STATUS, "members": members}).splitlines()
        (found,) = (each for each in lines if each.startswith("catching up"))
        return found.removeprefix("catching up").strip()

    assert line() == "a:1: 7000 log entries to apply"
    copy = {"size": 300 * 2**20, "bytes": 12 * 2**20}
    assert line(**copy, phase="receiving", seconds=94.0) == (
        "a:1: 12.0 MiB of 300 MiB of the database received, about 2 min left"
    )
    assert line(**copy, phase="installing") == "a:1: installing a copy of the database (300 MiB)"


@pytest.mark.parametrize("role", ["newcomer", "learner"])
def test_status_shows_who_is_not_a_voter(role: str) -> None:
    assert render("x", {**STATUS, "members": [{"address": "n4", "role": role}]}).endswith("  no")


def test_a_failed_node_says_why() -> None:
    assert "role           failed (disk full)" in render("x", {**STATUS, "role": "failed", "reason": "disk full"})


def test_a_stuck_node_says_what_is_in_its_way() -> None:
    why = "log entry 8 (VACUUM) cannot be applied on this node: database or disk is full"
    table = render("x", {**STATUS, "stuck": why})
    assert f"STUCK          refuses writes, and keeps retrying: {why}" in table
    assert "UNDECIDED      n2 is away" in render("x", {**STATUS, "undecided": {"text": "n2 is away"}})


@pytest.mark.parametrize(
    ("changed", "expected"),
    [({}, True), ({"leader": None}, False), ({"leader_reachable": False}, False)],
)
def test_a_leader_counts_only_in_reach(changed: dict[str, Any], expected: bool) -> None:
    assert has_leader({**STATUS, **changed}) is expected


@pytest.mark.usefixtures("database")
def test_status_tells_of_the_node_that_this_process_hosts() -> None:
    connections["default"].ensure_connection()
    connections["default"].connection.execute("SELECT 1")
    assert "leader         localhost" in shown("status", "--details")
    status = json.loads(shown("status", "--format", "json"))
    assert (status["role"], status["host"]["pid"]) == ("leader", os.getpid())


@pytest.mark.usefixtures("database")
def test_a_transaction_is_listed_and_ended_by_its_id_and_retry_does_not_repeat_it() -> None:
    from ledger.models import Event

    runs = []

    @retry()
    def work() -> None:
        with transaction.atomic():
            runs.append(Event.objects.create(text="of a transaction that is ended"))
            (listed,) = json.loads(shown("transactions", "--format", "json"))
            assert listed["process"] == os.getpid() and listed["statement"].startswith("INSERT INTO")
            assert listed["id"] in shown("transactions")
            assert "was ended" in shown("end", listed["id"])
            with pytest.raises(CommandError, match="there is no transaction 00000000"):
                shown("end", "00000000")
            Event.objects.count()

    with pytest.raises(OperationalError, match="with `raft end` on localhost; nothing of it was committed"):
        work()
    assert len(runs) == 1 and not Event.objects.exists()
    assert "No transaction" in shown("transactions")


def test_members_whose_transactions_are_not_known_are_named() -> None:
    assert "No answer from a:1, b:2" in at_work({"transactions": [], "transactions_unknown": ["a:1", "b:2"]})


def test_status_exits_with_1_without_a_leader(monkeypatch: Any) -> None:
    node = FakeNode({**STATUS, "leader": None})
    monkeypatch.setattr(context, "attach_node", lambda config: node)
    with pytest.raises(SystemExit) as caught:
        shown("status")
    assert caught.value.code == 1
    assert node.closed


def test_status_waits_until_the_node_has_what_was_committed(monkeypatch: Any) -> None:
    seen = iter([{"leader": None}, {}, {"commit_index": 95, "applied_index": 89}, {"applied_index": 90}, {}])
    monkeypatch.setattr(context, "attach_node", lambda config: FakeNode({**STATUS, "ready": True, **next(seen)}))
    assert "127.0.0.1:7101" in shown("status", "--wait", "20")
    assert list(seen) == []


def _ready_and_then(*later: dict[str, Any] | None, monkeypatch: Any) -> None:
    """Let the node be ready at the first look, and then as told, the last for good. None: it has no host."""
    ready = {**STATUS, "ready": True, "applied_index": 90}
    nodes = [None if each is None else FakeNode({**ready, **each}) for each in ({}, *later)]
    monkeypatch.setattr(context, "attach_node", Mock(side_effect=chain(nodes, repeat(nodes[-1]))))
    monkeypatch.setattr(f"{VERBS}.status.WAIT_POLL_SECONDS", 0.01)


@pytest.mark.parametrize("trouble", [{"leader": None}, {"leader_reachable": False}, None])
def test_status_waits_again_if_the_node_loses_its_leader_or_host_after_the_wait(trouble: Any, monkeypatch) -> None:
    _ready_and_then(trouble, trouble, {"term": 4}, monkeypatch=monkeypatch)
    assert json.loads(shown("status", "--wait", "600", "--format", "json"))["term"] == 4


def test_status_fails_at_the_deadline_if_a_node_that_was_ready_stays_without_a_leader(monkeypatch: Any) -> None:
    _ready_and_then({"leader": None}, monkeypatch=monkeypatch)
    seconds = count()
    for module in (f"{VERBS}.status", "django_raftsqlite.core.common.waiting"):
        monkeypatch.setattr(f"{module}.monotonic", seconds.__next__)
    with pytest.raises(CommandError, match="is not ready after 20 s: it cannot reach a leader"):
        shown("status", "--wait", "20")


@pytest.mark.parametrize(
    ("changed", "missing"),
    [
        ({"leader": None}, "it cannot reach a leader"),
        ({"leader": None, "problem": "the group has not begun"}, "the group has not begun"),
        ({"suspect": "its file was edited"}, "its file was edited"),
        ({"role": "failed", "reason": "its log is damaged"}, "its log is damaged"),
        ({"role": "joining", "ready": False, "commit_index": 0, "applied_index": 0}, "it is catching up"),
        ({"role": "newcomer", "ready": True, "applied_index": 90}, "not been promoted"),
        ({"ready": True, "commit_index": 88}, "not applied log index 90"),
    ],
)
def test_status_says_what_it_waited_for_in_vain(changed: dict[str, Any], missing: str, monkeypatch: Any) -> None:
    monkeypatch.setattr(context, "attach_node", lambda config: FakeNode({**STATUS, **changed}))
    with pytest.raises(CommandError, match=missing) as caught:
        shown("status", "--wait", "0")
    assert caught.value.returncode == 1


def test_status_never_hosts(manage: Any, tmp_path: Path) -> None:
    """It fails when nobody hosts the node, and leaves no trace."""
    process = manage("raft", "status")
    assert process.wait() == 1
    assert "no process hosts the node of" in process.lines[0]
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(("alias", "message"), [("nope", "there is no database 'nope'"), ("plain", "it has no node")])
def test_only_databases_of_this_backend_have_a_node(alias: str, message: str, monkeypatch: Any) -> None:
    monkeypatch.setitem(connections.settings, "plain", {"ENGINE": "django.db.backends.sqlite3"})
    with pytest.raises(CommandError, match=message):
        shown("status", "--database", alias)


def test_wrong_settings_are_said_before_anything_is_done(monkeypatch: Any) -> None:
    settings = {**connections.settings["default"], "OPTIONS": {"reads": "x"}}
    monkeypatch.setitem(connections.settings, "wrong", settings)
    with pytest.raises(ImproperlyConfigured, match="reads"):
        shown("status", "--database", "wrong")


def test_a_verb_is_needed() -> None:
    with pytest.raises(CommandError, match="VERB"):
        shown()
    with pytest.raises(CommandError, match="invalid choice"):
        shown("status", "--format", "xml")


def test_settings_may_be_named_after_the_verb(manage: Any) -> None:
    process = manage("raft", "status", "--settings", "project.settings")
    process.wait()
    assert "no process hosts" in process.lines[0]


# raft node ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_node_is_hosted_until_it_is_told_to_stop(manage: Any, number: int) -> None:
    process = manage("raft", "node")
    process.wait_for("hosting localhost")
    status = manage("raft", "status")
    assert status.wait() == 0
    assert f"host           process {process.pid}" in status.lines
    assert process.end(number) == 0
    assert process.lines[-1] == "stopped hosting localhost"


def test_a_second_host_waits_and_takes_over(manage: Any) -> None:
    """Also when the first one is killed."""
    first = manage("raft", "node")
    first.wait_for("hosting localhost")
    second = manage("raft", "node")
    assert second.wait_for("waiting to take over") == (f"process {first.pid} hosts localhost: waiting to take over")
    first.end(signal.SIGKILL)
    second.wait_for(r"hosting localhost \(")
    assert second.end(signal.SIGTERM) == 0


@pytest.fixture
def service_manager(monkeypatch: Any) -> Iterator[socket.socket]:
    """Where systemd would listen for what its services say."""
    with (
        tempfile.TemporaryDirectory(prefix="notify-") as folder,
        socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener,
    ):
        monkeypatch.setenv("NOTIFY_SOCKET", f"{folder}/notify")
        listener.bind(f"{folder}/notify")
        listener.settimeout(DEADLINE)
        yield listener


def test_systemd_is_told_when_the_node_is_ready_and_when_it_stops(manage: Any, service_manager: Any) -> None:
    """Type=notify: a service that waits to take over is ready as well, else systemd would end it."""
    first = manage("raft", "node")
    assert service_manager.recv(1000).startswith(b"READY=1\nSTATUS=hosting localhost (")
    second = manage("raft", "node")
    waiting = f"READY=1\nSTATUS=process {first.pid} hosts localhost: waiting to take over"
    assert service_manager.recv(1000) == waiting.encode()
    assert second.end(signal.SIGTERM) == 0
    assert service_manager.recv(1000) == b"STOPPING=1"
    assert first.end(signal.SIGTERM) == 0
    assert service_manager.recv(1000) == b"STOPPING=1"


def test_a_service_manager_that_is_gone_does_not_keep_the_node_from_its_work(
    manage: Any, tmp_path: Path, monkeypatch: Any
) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "gone"))
    process = manage("raft", "node")
    process.wait_for(r"could not notify systemd of READY=1 \(NOTIFY_SOCKET\): ")
    assert process.end(signal.SIGTERM) == 0


def test_processes_share_the_node_of_the_one_that_hosts_it(manage: Any) -> None:
    """Migrations and writes of others go through it, and what they wrote stays."""
    host = manage("raft", "node")
    host.wait_for("hosting localhost")
    assert manage("migrate").wait() == 0
    create = "from ledger.models import Event; print('created', Event.objects.create(text='one').pk)"
    manage("shell", "-c", create).wait_for("created 1")
    assert host.end(signal.SIGTERM) == 0
    count = manage("shell", "-c", "from ledger.models import Event; print('there are', Event.objects.count())")
    count.wait_for("there are 1")
    assert count.wait() == 0


FORKING = """
import os, warnings
warnings.simplefilter("ignore", DeprecationWarning)
from django.core.management import call_command
from django.db import transaction
from ledger.models import Event
call_command("migrate", verbosity=0)
Event.objects.create(text="parent")
if os.fork() == 0:
    status = 1
    try:
        assert list(Event.objects.values_list("text", flat=True)) == ["parent"]
        with transaction.atomic():
            Event.objects.create(text="child")
        status = 0
    finally:
        os._exit(status)
_, status = os.wait()
print("the child ended with", os.waitstatus_to_exitcode(status))
Event.objects.create(text="parent again")
print(list(Event.objects.values_list("text", flat=True)))
"""


def test_a_forked_child_connects_anew_and_writes_through_its_parent(manage: Any) -> None:
    """As gunicorn's workers do with --preload."""
    process = manage("shell", "-c", FORKING)
    process.wait_for("the child ended with 0")
    process.wait_for(r"\['parent', 'child', 'parent again'\]")
    assert process.wait() == 0


# runcluster --------------------------------------------------------------------------------------------------


def test_a_cluster_needs_a_database_of_this_backend(monkeypatch: Any) -> None:
    plain = {**connections.settings["default"], "ENGINE": "django.db.backends.sqlite3"}
    monkeypatch.setitem(connections.settings, "default", plain)
    with pytest.raises(CommandError, match='no database in DATABASES has the ENGINE "django_raftsqlite"'):
        call_command("runcluster")


def test_a_cluster_that_cannot_be_laid_out_is_not_started(tmp_path: Path) -> None:
    with pytest.raises(CommandError, match="--nodes is 0"):
        call_command("runcluster", "--nodes", "0", "--dir", str(tmp_path / "c"))
    assert not (tmp_path / "c").exists()


def test_a_node_inherits_what_the_environment_says_for_all(monkeypatch: Any, tmp_path: Path) -> None:
    """Only its place in the cluster is its own."""
    monkeypatch.setenv("RAFTSQLITE_DEFAULT", json.dumps({"CONN_MAX_AGE": 5, "OPTIONS": {"timeout": 9, "node": "x"}}))
    nodes = runcluster.plan_cluster(tmp_path, nodes=1, port=8000, raft_port=7100, aliases=["default"])
    settings = runcluster._settings_of(nodes[0], "default")
    assert (settings["CONN_MAX_AGE"], settings["OPTIONS"]["timeout"]) == (5, 9)
    assert settings["OPTIONS"]["node"] == "127.0.0.1:7100"


@pytest.mark.parametrize(
    ("started", "expected"),
    [
        (["python", "manage.py", "runcluster", "--nodes", "1"], ["manage.py"]),
        (["python", "-Wdefault", "-m", "django", "runcluster"], ["-m", "django"]),
    ],
)
def test_nodes_are_started_as_the_cluster_was(started: list[str], expected: list[str], monkeypatch: Any) -> None:
    monkeypatch.setattr(runcluster, "get_child_arguments", lambda: started)
    assert runcluster._manage() == expected


# dbshell -----------------------------------------------------------------------------------------------------


def test_the_shell_cannot_write_past_the_node(tmp_path: Path) -> None:
    """It is APSW's, read-only; its options stand before the file, SQL after it."""
    arguments, environment = DatabaseClient.settings_to_cmd_args_env(
        {"NAME": tmp_path / "a b?.sqlite3"}, ["-separator", ";", "-csv", "select 1"]
    )
    assert environment is None
    assert arguments == [
        sys.executable,
        "-m",
        "apsw",
        "-separator",
        ";",
        "-csv",
        f"file:{tmp_path}/a%20b%3F.sqlite3?mode=ro",
        "select 1",
    ]


def test_the_shell_reads_and_refuses_to_write(manage: Any) -> None:
    assert manage("migrate").wait() == 0
    process = manage("dbshell", "--", "select 'there are ' || count(*) from ledger_event")
    process.wait_for("there are 0")
    assert process.wait() == 0
    process = manage("dbshell", "--", "delete from ledger_event")
    process.wait_for("readonly")
    assert process.wait() == 1
