"""Members on machines that compute otherwise: who is kept out, who is not, and how an upgrade goes through them."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.driver.freshness import LOCAL
from django_raftsqlite.core.exceptions import NotSupportedError
from tests.support.machines import Machines
from tests.support.nodes import eventually, read, write

DEADLINE = 60.0


@pytest.fixture
def machines(tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> Iterator[Machines]:
    made = Machines(tmp_path, caplog, monkeypatch)
    logger = logging.getLogger("django_raftsqlite")
    logger.addHandler(caplog.handler)
    try:
        made.start()
        yield made
    finally:
        made.cluster.close()
        logger.removeHandler(caplog.handler)


def test_a_member_with_other_functions_is_kept_out_and_disturbs_nobody(machines: Machines) -> None:
    """Both sides say what to install; with that the member is in again, and gets what it missed."""
    cluster = machines.cluster
    machines.move(2, functions="other")
    text = 'set the same OPTIONS["functions"] on both: functions differs'
    machines.said("No session with", f"it refused this node: '{text}")
    machines.said("Refused a connection from", text)
    machines.meet({0, 1}, {0, 1}, {2})
    term = cluster.nodes[0].status()["term"]
    for number in range(20):
        write(cluster.nodes[number % 2], "INSERT INTO t VALUES (?)", number)
    assert cluster.nodes[0].status()["term"] == term
    assert read(cluster.nodes[2], "SELECT count(*) FROM t") == [(0,)]
    machines.move(2)
    machines.meet({0, 1, 2}, {0, 1, 2}, {0, 1, 2})
    cluster.settle()


def test_a_new_base_image_goes_through_the_nodes_while_all_of_them_serve(machines: Machines) -> None:
    """Its C library gives sin() another last digit, and its time zone another name: nobody asks for them."""
    for number in range(3):
        machines.move(number, mathematics="sin:0 exp:0", local_time="0", tz="Mars")
        machines.meet({0, 1, 2}, {0, 1, 2}, {0, 1, 2})
        for node in machines.cluster.nodes:
            write(node, "INSERT INTO t VALUES (1)")
    machines.said(machines.cluster.peers[0], "before a write uses exp(), sin(), with different last digits")
    machines.said(machines.cluster.peers[0], "before a write uses 'localtime', which is 'Mars' on")
    machines.cluster.settle()


def test_a_member_that_is_refused_again_and_again_is_one_line_in_the_log(
    machines: Machines, caplog: pytest.LogCaptureFixture
) -> None:
    """Until it is let in: the next refusal is news."""
    caplog.set_level(logging.DEBUG, "django_raftsqlite.raft")
    for times in (1, 2):
        machines.move(2, functions="other")
        refused = ("Refused a connection from", "functions differs")
        eventually(
            lambda refused=refused, times=times: len(machines.lines(*refused, least=logging.DEBUG)) > 6 * times,
            "it tries again and again",
            DEADLINE,
        )
        assert len(machines.lines(*refused)) == 2 * times  # by one side of each of its pairs
        machines.move(2)
        machines.meet({0, 1, 2}, {0, 1, 2}, {0, 1, 2})


@pytest.mark.parametrize("mode", ["autocommit", "transaction"])
def test_a_write_that_another_member_would_compute_otherwise_is_refused_at_its_author(
    machines: Machines, mode: str
) -> None:
    """It would make rows that differ. All else goes on, on all members, and so does that once they are alike."""
    cluster = machines.cluster
    refused = [
        ("UPDATE t SET a = sin(a)", ()),
        ("UPDATE t SET a = datetime(a, ?)", ("localtime",)),
        ("ALTER TABLE t ADD COLUMN b AS (sin(a))", ()),
    ]
    machines.move(2, mathematics="sin:0", local_time="0")
    machines.meet({0, 1, 2}, {0, 1, 2}, {0, 1, 2})
    for number in (0, 2):
        with closing(dbapi.connect(cluster.configs[number], node=cluster.nodes[number])) as connection:
            if mode == "transaction":
                connection.execute("BEGIN")
            connection.execute("INSERT INTO t VALUES (exp(?))", (number,))
            for sql, parameters in refused:
                with pytest.raises(
                    NotSupportedError, match=r"^(sin\(\)|'localtime') gives a different result on the node "
                ):
                    connection.execute(sql, parameters)
            rows = connection.execute("SELECT a, sin(a), datetime(a, 'localtime') FROM t").fetchall()
            assert len(rows) == (1 if number == 0 else 2)
            if mode == "transaction":
                connection.execute("COMMIT")
    machines.move(2)
    machines.meet({0, 1, 2}, {0, 1, 2}, {0, 1, 2})
    with closing(dbapi.connect(cluster.configs[0], node=cluster.nodes[0])) as connection:
        connection.execute("UPDATE t SET a = sin(a)")
    cluster.settle()


SINES = "processor: the cluster uses sin(), with different last digits"
LOCAL_TIME = "both: the cluster uses 'localtime', which is"


@pytest.mark.parametrize(
    ("asks", "text"),
    [
        ("ALTER TABLE u ADD COLUMN b AS (sin(a))", SINES),
        (
            "CREATE TRIGGER r AFTER INSERT ON u BEGIN INSERT INTO t VALUES (datetime('now', 'localtime')); END",
            LOCAL_TIME,
        ),
        ("INSERT INTO u SELECT sin(a) FROM u", SINES),
    ],
    ids=["a column", "a trigger", "a write"],
)
def test_where_the_cluster_asks_for_it_the_new_base_image_takes_over_with_the_majority(
    machines: Machines, asks: str, text: str
) -> None:
    """Who has it waits until there are more of its kind."""
    cluster = machines.cluster
    write(cluster.nodes[0], "CREATE TABLE u(a)")
    write(cluster.nodes[0], asks)
    cluster.settle()
    for number in (1, 2):
        machines.move(number)  # what a write has used is known after a restart, too
    image = {"mathematics": "sin:0 exp:0", "local_time": "0", "tz": "Mars"}
    machines.move(0, **image)
    machines.said("Refused a connection from", text)
    machines.meet({0}, {1, 2}, {1, 2})
    write(cluster.nodes[1], "INSERT INTO u(a) VALUES (1)")
    machines.move(1, **image)
    machines.meet({0, 1}, {0, 1}, {2})
    write(cluster.nodes[0], "INSERT INTO u(a) VALUES (2)", timeout=DEADLINE)
    machines.move(2, **image)
    machines.meet({0, 1, 2}, {0, 1, 2}, {0, 1, 2})
    write(cluster.nodes[2], "INSERT INTO u(a) VALUES (3)", timeout=DEADLINE)
    cluster.settle()
    assert read(cluster.nodes[1], "SELECT a FROM u ORDER BY a") == [(1,), (2,), (3,)]


VISIT = "CREATE TABLE visit(n, at DEFAULT (datetime('now', 'localtime')))"


def test_the_first_use_of_local_time_waits_for_members_that_are_still_connecting(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A process may write as soon as it has started, before its node has met anybody."""
    machines = Machines(tmp_path, caplog, monkeypatch)
    cluster = machines.cluster
    with closing(cluster), ThreadPoolExecutor(1) as pool:
        machines.start()
        for node in cluster.nodes:
            node.close()
        machines.move(0, local_time="0")
        connection = dbapi.connect(cluster.configs[0], node=cluster.nodes[0], timeout=DEADLINE, reads=lambda: LOCAL)
        with closing(connection):
            connection.execute("SELECT 1")
            created = pool.submit(connection.execute, VISIT)
            for number in (1, 2):
                machines.move(number, local_time=str(number))
            assert "'localtime' gives a different result" in str(created.exception(DEADLINE))


def test_a_write_is_refused_if_its_table_asks_for_what_a_connected_member_computes_otherwise(
    machines: Machines,
) -> None:
    """Such a table can come with a restore, which no author checks."""
    cluster = machines.cluster
    machines.move(2, local_time="0")
    machines.meet({0, 1, 2}, {0, 1, 2}, {0, 1, 2})
    write(cluster.nodes[0], VISIT)
    with closing(dbapi.connect(cluster.configs[0], node=cluster.nodes[0])) as connection:
        for begin in ("", "BEGIN"):
            connection.execute(begin)
            with pytest.raises(NotSupportedError, match="the schema uses it for this write"):
                connection.execute("INSERT INTO visit(n) VALUES (1)")
            connection.execute("INSERT INTO t VALUES (1)")
