"""The leader refuses writes for which too few voters have room. The tests say how much each disk has free."""

from __future__ import annotations

from contextlib import contextmanager
from unittest import mock

import pytest

from django_raftsqlite.core.exceptions import Unavailable
from django_raftsqlite.core.node.cluster.member_reports import MemberReports
from django_raftsqlite.core.node.disk_space import MIB, Budget, DiskSpace
from django_raftsqlite.core.sqlite import free_space
from django_raftsqlite.ops.verdict import findings_of

from .scripted import scripted

INSERT = "INSERT INTO note(body) VALUES (?)"
DISK = 100_000 * MIB


@contextmanager
def cluster():
    """Yield a cluster whose ``leave(size, *machines)`` sets free space, and waits for the reports."""
    free = {}
    with (
        scripted() as made,
        mock.patch.object(free_space, "disk_space", lambda folder: (DISK, free.get(folder, DISK))),
    ):

        def leave(size, *machines):
            free.update({machine.disk.folder: size for machine in machines or made.machines})
            made.let_pass(3.5)

        made.leave = leave
        assert write(made, "CREATE TABLE note(id INTEGER PRIMARY KEY, body)") is None
        yield made


def write(made, *statements, body=b"x"):
    """Run statements in one transaction on a follower, and return the error, if any."""

    def act(connection):
        for sql in statements if len(statements) == 1 else ("BEGIN", *statements, "COMMIT"):
            connection.execute(sql, (body,) if "?" in sql else ())

    return made.do(made.second, act).result


def notes(made):
    return made.do(made.second, lambda connection: connection.execute("SELECT count(*) FROM note").fetchall()).result


def is_full(error):
    return isinstance(error, Unavailable) and error.reason == "full" and "database or disk is full" in str(error)


def test_writes_are_refused_only_while_a_majority_lacks_room():
    with cluster() as made:
        made.leave(MIB, made.third)
        assert write(made, INSERT) is None
        made.leave(MIB, made.first)
        error = write(made, INSERT)
        assert is_full(error) and is_full(write(made, INSERT, INSERT))
        assert [f"{each.address} has 1 MiB free" in str(error) for each in (made.first, made.second, made.third)] == [
            True,
            False,
            True,
        ]
        assert notes(made) == [(1,)]
        made.leave(DISK, made.first)
        assert write(made, INSERT) is None


def test_the_last_report_of_an_unreachable_member_refuses_nothing():
    with cluster() as made:
        made.leave(MIB, made.third)
        made.silence(made.third)
        made.let_pass(11.0)
        assert write(made, INSERT) is None


def test_an_unreachable_voter_does_not_count_as_having_room():
    with cluster() as made:
        made.leave(MIB, made.first)
        made.third.kill()
        made.let_pass(3.0)
        error = write(made, INSERT)
        assert is_full(error) and f"{made.third.address} cannot be reached" in str(error)
        status = made.do(made.first, lambda _: made.first.host.status()).result
        assert any("Writes are refused" in each.text for each in findings_of(status, 0.0))
        assert write(made, "DELETE FROM note") is None
        made.third.boot()
        made.let_pass(3.0)
        assert write(made, INSERT) is None


def test_a_full_member_stays_full_while_its_reports_are_late():
    with cluster() as made:
        made.leave(MIB, made.second, made.third)
        with mock.patch.object(MemberReports, "announce"):
            made.let_pass(11.0)
            assert is_full(write(made, INSERT))


def test_a_small_site_on_a_large_disk_that_is_nearly_full_keeps_writing():
    with cluster() as made:
        made.leave(10 * MIB)
        assert write(made, INSERT, body=bytes(100_000)) is None


def test_a_transaction_that_deletes_may_use_the_floor_and_one_that_only_deletes_always_passes():
    with cluster() as made:
        made.leave(3 * MIB // 2)
        assert is_full(write(made, INSERT))
        assert write(made, INSERT, "DELETE FROM note") is None
        made.leave(MIB // 8)
        assert is_full(write(made, INSERT, "DELETE FROM note"))
        assert write(made, "DELETE FROM note") is None


def test_a_large_transaction_that_cannot_fit_is_refused_before_its_parts_fill_the_disks():
    with cluster() as made:
        made.leave(20 * MIB)
        for process in (None, made.guest(made.second)):
            before = made.first.log.last_index
            visit = made.begin(made.second, lambda c: c.execute(INSERT, (bytes(7 * MIB),)), process)
            assert is_full(made.end(visit).result)
            assert made.first.log.last_index - before <= 2, "the sender's registration, and one part"
        assert write(made, INSERT, body=bytes(2 * MIB)) is None


def test_a_refused_transaction_still_frees_the_parts_that_its_sender_gave_up_earlier():
    def parts_after_each(connection):
        counts = []
        for size in (4 * MIB, 7 * MIB):  # The first is refused late, because its parts outrun the reports.
            with pytest.raises(Unavailable, match="full"):
                connection.execute(INSERT, (bytes(size),))
            counts.append(connection.execute("SELECT count(*) FROM _raftsqlite_part").fetchone()[0])
        return counts

    with cluster() as made:
        made.leave(20 * MIB)
        first, second = made.do(made.second, parts_after_each).result
        assert first > 1 and second == 1


def test_bytes_that_were_committed_since_the_reports_count():
    with cluster() as made:
        made.leave(3 * MIB)
        with mock.patch.object(DiskSpace, "_measure"):
            errors = [write(made, INSERT, body=bytes(100_000)) for _ in range(5)]
        assert errors[0] is None and is_full(errors[-1])


def test_free_pages_let_a_cluster_write_although_a_smaller_one_has_used_most_of_its_floor():
    floor = 64 * MIB
    spare = floor // 8 - floor  # the other cluster has grown until it met its own floor
    assert Budget(spare, 0, floor).room == 0
    assert Budget(spare, 500 * MIB, floor).after(MIB, 2 * MIB).room > 400 * MIB
