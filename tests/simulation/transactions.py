"""Statements and transactions for the tests that use :mod:`.scripted`."""

from __future__ import annotations

from django_raftsqlite.core.sqlite.sql.classify import FOR_UPDATE

ADD = "UPDATE account SET balance = balance + 1 WHERE id = {} RETURNING balance"
FIRST, SECOND, THIRD, OTHER = map(ADD.format, range(4))
LOCK_FIRST = f"SELECT balance FROM account WHERE id = 0 {FOR_UPDATE}"
CREATE = "INSERT INTO created (name) VALUES (1) RETURNING id"
COUNT = "UPDATE counter SET n = n + 1 RETURNING n"


def atomic(cluster, *steps, mode="", read_committed=False, on_view=True):
    """Return a transaction of statements and pauses, at READ COMMITTED unless ``mode`` is given.

    Unless it runs ``on_view``, it escalates to the write lease, as a large one does.
    """

    def act(connection):
        connection.read_committed, values = read_committed or not mode, []
        connection.execute(f"BEGIN {mode}")
        connection.transaction._has_no_view = not on_view
        for step in steps:
            if isinstance(step, str):
                values += [value for (value,) in connection.execute(step)]
            else:
                cluster.world.sleep(step)
        connection.commit()
        return values

    return act


def alone(sql):
    return lambda connection: list(connection.execute(sql).fetchone())


def hold(cluster, machine, *steps, on_view=True):
    """Begin a transaction in an attached process. On a view, it lets a write of another row pass."""
    holder = cluster.begin(machine, atomic(cluster, *steps, on_view=on_view), cluster.guest(machine))
    cluster.let_pass(0.1)
    if on_view:
        assert cluster.do(cluster.first, alone(OTHER)).seconds < 0.1
    assert bool(cluster.first.row_locks) == on_view
    return holder


def results(cluster, *visits):
    return [cluster.end(visit).result for visit in visits]


def keep_busy(cluster, machine, act):
    def repeat(connection):
        while True:
            act(connection)
            cluster.world.sleep(0.05)

    return cluster.begin(machine, repeat)


def keep_the_write_lock(cluster, seconds):
    def act(connection):
        connection.execute("BEGIN")
        connection.execute(SECOND).fetchall()
        connection.keep_turn()
        cluster.world.sleep(seconds)

    return act
