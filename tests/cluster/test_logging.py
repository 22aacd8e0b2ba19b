"""What the package writes to the log: never what an application writes to its database."""

from __future__ import annotations

import ast
import logging
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import django_raftsqlite
from django_raftsqlite import dbapi
from django_raftsqlite.core.common import logs
from django_raftsqlite.core.node.process import ProcessNode
from tests.support.nodes import cluster, eventually, read, write

SECRET = "nobody may read this in a log"
ROOT = Path(django_raftsqlite.__file__).parent
LEVELS = {"info", "warning", "error", "exception", "critical", "log"}


def syntax(path: Path, word: str) -> Iterator[ast.AST]:
    """The syntax nodes of a file, if it contains a word."""
    text = path.read_text()
    return ast.walk(ast.parse(text if word in text else ""))


def calls() -> Iterator[tuple[str, ast.Call]]:
    """Every call that writes a log line above DEBUG."""
    for path in sorted(ROOT.rglob("*.py")):
        for node in syntax(path, "logger"):
            if (
                isinstance(node, ast.Call)
                and isinstance(node.func, ast.Attribute)
                and node.func.attr in LEVELS
                and isinstance(node.func.value, ast.Name)
                and node.func.value.id == "logger"
            ):
                yield f"{path.relative_to(ROOT)}:{node.lineno}", node


@pytest.mark.slow
def test_no_line_of_the_log_names_parameters() -> None:
    """By name: neither a statement's parameters, nor a transaction's payload, nor rows."""
    forbidden = {"parameters", "params", "payload", "rows", "statements", "command"}
    found = []
    for place, call in calls():
        names = {node.id for each in call.args for node in ast.walk(each) if isinstance(node, ast.Name)}
        names |= {node.attr for each in call.args for node in ast.walk(each) if isinstance(node, ast.Attribute)}
        if names & forbidden:
            found.append(f"{place}: {names & forbidden}")
    assert found == []


KEYS = {"raft_event", "raft_node", "raft_member", "raft_index", "raft_term"}


def dicts(path: Path) -> Iterator[tuple[set[str], list[str]]]:
    """The keys of each dictionary with a "raft_event", and the events that it may name."""
    for node in syntax(path, "raft_event"):
        if not isinstance(node, ast.Dict):
            continue
        pairs = zip(node.keys, node.values, strict=True)
        entries = {key.value: value for key, value in pairs if isinstance(key, ast.Constant)}
        if "raft_event" not in entries:
            continue
        event = entries["raft_event"]
        if isinstance(event, ast.Constant):
            yield set(entries), [event.value]
        else:
            assert ast.unparse(event) == "f'member_{change}'"
            changes = ("added", "promoted", "learner", "readmitted", "removed")
            yield set(entries), [f"member_{change}" for change in changes]


def test_the_keys_are_stable_and_each_event_is_documented() -> None:
    text = (ROOT.parent / "docs" / "metrics.md").read_text()
    rows = [
        line.split("|")[1] for line in text.partition("| `raft_event` |")[2].splitlines() if line.startswith("| `")
    ]
    documented = {name for row in rows for name in re.findall(r"`(\w+)`", row)}
    found = set()
    for path in ROOT.rglob("*.py"):
        for keys, events in dicts(path):
            assert keys <= KEYS, path
            found |= set(events)
    assert found == documented


def test_every_logger_is_below_the_packages_own() -> None:
    named = set()
    for path in set(ROOT.rglob("*.py")) - {ROOT / "core" / "common" / "logs.py"}:
        for node in syntax(path, "getLogger"):
            if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr == "getLogger":
                (name,) = node.args
                assert isinstance(name, ast.Constant), f"{path}: the name is written out"
                named.add(str(name.value))
    named.discard("waitress.queue")  # its level is set, and nothing is written to it
    assert named == {f"django_raftsqlite.{name}" for name in logs.NAMES}
    assert all(isinstance(logging.getLogger(name), logs.PackageLogger) for name in named)


class Keeper(logging.Handler):
    """Keeps lines in the database, as django-db-logger does."""

    def __init__(self, node: ProcessNode) -> None:
        super().__init__()
        self.node = node

    def emit(self, record: logging.LogRecord) -> None:
        write(self.node, "INSERT INTO lines VALUES (?, ?)", record.threadName, record.getMessage())


def test_a_handler_that_writes_to_the_database_gets_the_lines_of_the_nodes_own_threads(tmp_path: Path) -> None:
    """Those replicate and apply what it writes, and would wait for themselves."""
    logger = logging.getLogger("django_raftsqlite.node")
    with cluster(tmp_path, 1, durable=False, timeout=2.0) as one:
        node, host = one.nodes[0], one.host(0)
        write(node, "CREATE TABLE lines (thread TEXT, line TEXT)")
        keeper = Keeper(node)
        logger.addHandler(keeper)
        try:
            host._driver.call(logger.error, "from the loop")
            write(node, "CREATE TABLE meanwhile (a)", timeout=1.0)
            eventually(lambda: read(node, "SELECT line FROM lines") == [("from the loop",)], "the line is kept")
        finally:
            logger.removeHandler(keeper)


def test_what_is_written_is_in_no_log_whatever_becomes_of_it(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Done, refused, in conflict, lost with its leader, on a suspect node."""
    caplog.set_level(logging.INFO, "django_raftsqlite")
    with cluster(tmp_path, 3, durable=False, on_divergence="stop") as trio:
        leader = trio.nodes[trio.leader()]
        write(leader, "CREATE TABLE t (id INTEGER PRIMARY KEY, a TEXT UNIQUE)")
        write(leader, "INSERT INTO t VALUES (1, ?)", SECRET)
        with pytest.raises(Exception, match="UNIQUE"):
            write(leader, "INSERT INTO t VALUES (2, ?)", SECRET)
        connection = dbapi.connect(leader.config, node=leader)
        connection.execute("BEGIN")
        connection.execute("SELECT a FROM t WHERE a = ?", (SECRET,)).fetchall()
        write(leader, "UPDATE t SET a = a || ?", SECRET)
        with pytest.raises(dbapi.TransactionConflict) as conflict:
            connection.execute("INSERT INTO t VALUES (3, ?)", (SECRET,))
        assert SECRET not in str(conflict.value)
        connection.close()
        trio.settle()
        hosts = [trio.host(number) for number in range(3)]
        eventually(lambda: any(host._measures._ready for host in hosts), "a node is ready")
        victim = trio.follower()
        trio.host(victim).distrust("a test says so")
        leader.close()
    told = [record for record in caplog.records if record.name.startswith("django_raftsqlite.")]
    events = {record.raft_event for record in told if hasattr(record, "raft_event")}
    assert {"leader_changed", "node_ready", "session_began", "node_suspect"} <= events
    for record in told:
        assert SECRET not in record.getMessage()
        assert SECRET not in (record.exc_text or "")
