"""Turns a script for `/db/load` into one transaction with the same effect as the script has in the `sqlite3` shell.

The statements keep their order. Only those that control the shell's connection, such as BEGIN, are taken out. If that
would change the script's effect, the script is refused.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import apsw

from ..backend.gateway import DatabaseFile, Gateway, from_reader
from ..core.common.decoding import NotUtf8, decode
from ..core.sqlite.text import statements, tokens, traits
from ..ops.backups.taking import scratch_folder
from .dumps import dump
from .limits import MAX_READ_SECONDS, MOST_BODY, Refused
from .parsing import BadRequest, ClientStatement
from .statements import Rules
from .workers import Allowed, in_worker

_ON = frozenset({"1", "on", "true", "yes"})
_OFF = frozenset({"0", "off", "false", "no"})
_SWITCHES = frozenset({"foreign_keys", "defer_foreign_keys", "writable_schema"})
_LARGEST_SCRATCH = 4 * MOST_BODY
_PLAIN_DUMP = frozenset({"BEGIN", "COMMIT", "END", "CREATE", "INSERT", "DELETE", "ANALYZE"})


class Script(NamedTuple):
    """The statements to run, and the settings of foreign keys under which they all run."""

    statements: list[ClientStatement]
    foreign_keys: bool
    deferred: bool


def read_script(node: Gateway, body: bytes) -> Script:
    """Parse a script. Raises BadRequest if it is not text, and Refused if it cannot be run faithfully."""
    try:
        text = decode(body)
    except NotUtf8 as error:
        raise BadRequest(f"the body is no SQLite file, and {error}") from None
    found = list(statements(text))
    if ("writable_schema", True) in map(_switch, found):
        found = _dumped_again(node, found)
    return _as_one_transaction(found)


def _switch(sql: str) -> tuple[str, bool] | None:
    """Return the name and the new value if a statement sets one of the pragmas that dumps use."""
    if traits(sql).verb != "PRAGMA":
        return None
    words = [token.name.lower() for token in tokens(sql) if token.text not in {";", "=", "(", ")"}]
    if len(words) == 3 and words[1] in _SWITCHES and words[2] in _ON | _OFF:
        return words[1], words[2] in _ON
    return None


def _as_one_transaction(script: Iterable[str]) -> Script:
    found: list[ClientStatement] = []
    enforced = deferred = within = False  # as the shell starts
    transaction = 0
    settings: set[tuple[int, bool] | None] = set()
    for sql in script:
        verb = traits(sql).verb
        switch = _switch(sql)
        if verb in {"BEGIN", "COMMIT", "END"}:
            if within == (verb == "BEGIN"):
                raise Refused(f"nothing was loaded: {verb} {'within' if within else 'without'} a transaction")
            within = not within
            deferred = deferred and within
        elif switch is None:
            found.append(ClientStatement(sql))
            # Enforced keys are checked at the end of each transaction, so those cannot be merged.
            settings.add((transaction, deferred) if enforced else None)
        elif switch[0] == "foreign_keys" and not within:  # SQLite ignores it within a transaction
            enforced = switch[1]
        elif switch[0] == "defer_foreign_keys" and within:
            deferred = switch[1]
        transaction += not within
    if within:
        raise Refused("nothing was loaded: the script ends before its COMMIT, so it may have been truncated")
    if len(settings) > 1:
        raise Refused(
            "nothing was loaded: with PRAGMA foreign_keys=ON, all statements must be in one transaction. Put BEGIN "
            "and COMMIT around them, or load the parts one by one"
        )
    setting = next(iter(settings), None)
    return Script(found, setting is not None, setting is not None and setting[1])


def _dumped_again(node: Gateway, script: list[str]) -> list[str]:
    """Run a dump that writes to `sqlite_schema` on a scratch file, and return that file's content as ordinary SQL.

    The shell dumps virtual tables in this way, which cannot be replicated.
    """
    for sql in script:
        if (verb := traits(sql).verb) not in _PLAIN_DUMP and _switch(sql) is None:
            raise Refused(
                f"nothing was loaded: PRAGMA writable_schema is allowed only in a dump, not together with {verb}"
            )
    with scratch_folder(node.config) as folder:
        path = folder / "script.sqlite3"
        path.touch()
        try:
            (dumped,) = in_worker(node, _run_and_dump, path, script, MAX_READ_SECONDS)
        except Refused as error:
            raise Refused(f"nothing was loaded: {error}") from error
    return dumped


def _run_and_dump(file: DatabaseFile, path: Path, script: list[str], seconds: float) -> Iterator[Allowed | list[str]]:
    rules = Rules()

    def authorize(action: int, *about: str | None) -> int:
        return apsw.SQLITE_OK if action in {apsw.SQLITE_PRAGMA, apsw.SQLITE_TRANSACTION} else rules(action, *about)

    try:
        yield Allowed(seconds)
        with closing(file.open_other(path)) as scratch:
            scratch.pragma("synchronous", "off")
            scratch.limit(apsw.SQLITE_LIMIT_LENGTH, MOST_BODY)
            scratch.pragma("max_page_count", _LARGEST_SCRATCH // scratch.pragma("page_size"))
            scratch.authorizer = authorize
            for sql in script:
                scratch.execute(sql, can_cache=False).fetchall()
            if scratch.in_transaction:
                yield script  # the script lacks its COMMIT, so _as_one_transaction() refuses it
                return
        yield Allowed(seconds)
        # Only a new connection sees the virtual tables.
        with closing(file.open_other(path)) as scratch:
            yield [sql for text in dump(scratch) for sql in statements(text)]
    except apsw.Error as error:
        raise Refused(rules.refusal or str(from_reader(error))) from error
