"""The commands (verbs) that a test can send to a worker. Each runs on a session's thread and database connection."""

from __future__ import annotations

import contextlib
import sysconfig
import threading
import time
from collections.abc import Callable
from itertools import islice
from pathlib import Path
from typing import Any

from django.core.management import call_command
from django.db import connection, connections, transaction
from ledger.models import Account, Event, Series

from django_raftsqlite import reads, session_token
from django_raftsqlite.backend.configuration import configure
from django_raftsqlite.backend.tokens import encode
from django_raftsqlite.core.driver.freshness import Level, SeenState
from django_raftsqlite.core.node import registry
from django_raftsqlite.core.raft.member.leases import ReadLease
from django_raftsqlite.notices import listen, notify
from django_raftsqlite.storage.store import Store

from . import fatal, histories
from .contention import contend
from .counting import Counting, events_of
from .histories import Undone, read_lists
from .stores import stored
from .workloads import OPENING_BALANCE, Load, account_rows

_load: Load | None = None
_counting: Counting | None = None
_blocks = threading.local()
_saved: list[int] = []
_enough_saved = threading.Event()


def open_node() -> None:
    """Open the node of each database, and host it if no other process does."""
    for each in connections.all():
        each.cursor().close()


def status() -> dict[str, Any]:
    """Return the status that the node reports."""
    return registry.open_node(configure("default", connection.settings_dict).node).status()


def versions() -> dict[str, str]:
    """Return this process's versions of Python and SQLite."""
    return {"python": sysconfig.get_python_version(), "sqlite": connection.Database.sqlite_version}


def migrate() -> None:
    """Create the workloads' tables."""
    call_command("migrate", "ledger", verbosity=0, interactive=False)


def send_notice(payload: Any) -> None:
    """Send a notice on the tests' only channel."""
    notify("channel", payload)


def listen_to_notices() -> None:
    """Start listening for notices, which :func:`hear_notices` then returns."""
    _blocks.listener = listen("channel")


def hear_notices(number: int) -> list[Any]:
    """Wait for the next ``number`` notices, and return the payloads."""
    return [notice.payload for notice in islice(_blocks.listener, number)]


def back_up(folder: str) -> None:
    """Run `raft backup` into a folder."""
    call_command("raft", "backup", folder, verbosity=0)


def raft(words: list[str]) -> None:
    """Run `manage.py raft` in this process."""
    call_command("raft", *words)


def create(text: str) -> int:
    """Insert one event in autocommit mode, and return the primary key."""
    return int(Event.objects.create(text=text).pk)


def save_until_told() -> int:
    """Save events in one transaction until :func:`stop_saving`, and return their number."""
    with transaction.atomic():
        while not _enough_saved.is_set():
            _saved.append(create(f"job {len(_saved)}"))
    return len(_saved)


def saves() -> int:
    """Return the number of events that :func:`save_until_told` has saved so far."""
    return len(_saved)


def stop_saving() -> None:
    """Let :func:`save_until_told` commit."""
    _enough_saved.set()


def count(text: str, level: Level | None = None) -> int:
    """Return the number of events with the given text."""
    with contextlib.nullcontext() if level is None else reads(level):
        return Event.objects.filter(text=text).count()


def newest(level: Level, max_staleness: float | None = None, token: str | None = None) -> int:
    """Return the greatest primary key of the events, or 0."""
    with reads(level, max_staleness=max_staleness) if token is None else reads(session=token):
        return Event.objects.order_by("-pk").values_list("pk", flat=True).first() or 0


def token(version: int | None = None) -> str:
    """Return a session token for ``newest()`` on another node: for this node's current state, or for ``version``."""
    if version is None:
        return session_token()
    ((lineage,),) = sql("SELECT lineage FROM _raftsqlite_state")
    return encode({"default": SeenState(lineage, version)})


def visit(path: str, data: dict[str, Any] | None = None, cookies: dict[str, str] | None = None) -> dict[str, Any]:
    """Send a GET, or a POST of ``data``, as a browser would. Return the status, the body and all cookies."""
    from django.test import Client  # slow to import, and few processes need it

    client = Client()
    client.cookies.load(cookies or {})
    response = client.get(path) if data is None else client.post(path, data, content_type="application/json")
    kept = {name: cookie.value for name, cookie in client.cookies.items()}
    return {"status": response.status_code, "body": response.content.decode(), "cookies": kept}


def texts() -> list[str]:
    """Return the text of every event."""
    return list(Event.objects.values_list("text", flat=True))


def balances(level: Level | None = None) -> dict[str, int]:
    """Return every account's balance, by name."""
    with contextlib.nullcontext() if level is None else reads(level):
        return dict(Account.objects.values_list("name", "balance"))


def accounts() -> dict[str, int]:
    """Return the primary keys of the accounts used for transfers, by name."""
    return dict(account_rows().values_list("name", "pk"))


def open_accounts(number: int) -> None:
    """Create ``number`` accounts for the transfers, and the two counters."""
    with transaction.atomic():
        for n in range(number):
            Account.objects.create(name=f"account {n}", balance=OPENING_BALANCE)
        for name in ("counter a", "counter b"):
            Account.objects.create(name=name, balance=0)


def sql(query: str, parameters: list[Any] | None = None) -> Any:
    """Run one statement, and return the rows, or None if the statement has no result set."""
    with connection.cursor() as cursor:
        cursor.execute(query, parameters or [])
        return cursor.fetchall() if cursor.description else None


def atomically(queries: list[str]) -> Any:
    """Run some statements in one transaction, and return the rows of the last."""
    with transaction.atomic():
        return [sql(query) for query in queries][-1]


def begin() -> None:
    """Enter an atomic() block."""
    block = transaction.atomic()
    block.__enter__()
    _blocks.open = [*getattr(_blocks, "open", []), block]


def commit() -> None:
    """Leave the innermost atomic() block normally."""
    _blocks.open.pop().__exit__(None, None, None)


def undo() -> None:
    """Roll back the innermost atomic() block with an exception, and suppress that exception."""
    with contextlib.suppress(Undone):
        error = Undone()
        if not _blocks.open.pop().__exit__(Undone, error, None):
            raise error


def lock_account(name: str) -> int:
    """Read one account with select_for_update(), and return the balance."""
    return int(Account.objects.select_for_update().get(name=name).balance)


def set_balance(name: str, balance: int) -> None:
    """Update one account's balance."""
    Account.objects.filter(name=name).update(balance=balance)


def die_at(point: str, marker: str) -> None:
    """Make this process die by SIGKILL when a transaction that contains ``marker`` reaches ``point``."""
    fatal.arm(point, marker)


def fork() -> int:
    """Fork a child that only sleeps, and return the child's process id."""
    return fatal.fork_sleeper()


def open_lists(keys: list[str]) -> None:
    """Create an empty list for each key, for use by the histories."""
    Series.objects.bulk_create([Series(name=key) for key in keys])


def lists(keys: list[str], level: Level) -> dict[str, list[str]]:
    """Return the histories' lists for ``keys``, read at ``level``."""
    with reads(level):
        return read_lists(keys)


def registers(keys: list[str]) -> dict[str, str | None]:
    """Return the values that the load's stores have for ``keys``."""
    return {key: stored(key) for key in keys}


def start_load(path: str, **options: Any) -> None:
    """Start the load's threads; see :mod:`.workloads`."""
    global _load  # noqa: PLW0603 - one load per process
    assert _load is None
    _load = Load(Path(path), **options)


def append(padding: int = 0) -> bool:
    """Add one write to the history of the running load, and return whether the write was acknowledged."""
    assert _load is not None
    return _load.append(padding)


def sabotage_reads() -> None:
    """Serve the load's reads from the local file at every read level. The checkers must detect this fault."""
    histories.at_level = lambda _level, using=None: reads("local", using=using)
    find = Store.find  # even at the level "local", a missing upload is a question for the leader
    Store.find = lambda self, name, **_options: find(self, name, ask_leader=False)


def sabotage_leases() -> None:
    """Make this process's node keep each read lease for an hour. The checkers must detect this fault."""
    accept = ReadLease.accept
    ReadLease.accept = lambda self, _seconds, index: accept(self, 3600.0, index)


def reads_by_lease() -> int:
    """Return how many reads a read lease has answered under the node's present host."""
    connection.cursor().close()
    return int(connection.connection.node.figures()["counters"]["current_by_lease"])


def stop_load() -> None:
    """Stop the load, and wait until all of the load's threads have ended."""
    global _load
    load, _load = _load, None
    if load is not None:
        load.stop()


def count_up(name: str) -> None:
    """Start counting; see :mod:`.counting`."""
    global _counting  # noqa: PLW0603 - one for each process
    _counting = Counting(name)


def stop_counting() -> dict[str, Any]:
    """Stop counting, and return the last number and the reader's observations."""
    assert _counting is not None
    return _counting.stop()


def hold_lease(seconds: float) -> None:
    """Run a transaction that holds the write lease for ``seconds``."""
    with transaction.atomic():
        Event.objects.create(text="long")
        time.sleep(seconds)


def finish() -> None:
    """Stop the load before the process exits."""
    stop_load()


VERBS: dict[str, Callable[..., Any]] = {
    verb.__name__: verb
    for verb in (
        status,
        versions,
        migrate,
        back_up,
        raft,
        send_notice,
        listen_to_notices,
        hear_notices,
        create,
        save_until_told,
        saves,
        stop_saving,
        count,
        newest,
        token,
        visit,
        texts,
        balances,
        accounts,
        open_accounts,
        sql,
        atomically,
        begin,
        commit,
        undo,
        lock_account,
        set_balance,
        open_lists,
        lists,
        registers,
        contend,
        die_at,
        fork,
        start_load,
        append,
        sabotage_reads,
        sabotage_leases,
        reads_by_lease,
        stop_load,
        count_up,
        stop_counting,
        events_of,
        hold_lease,
    )
} | {"open": open_node}
