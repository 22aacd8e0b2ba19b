"""The settings of one alias as they were given, and what is wrong with them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from ...core.common.wording import suggest

T = TypeVar("T", bound=str)

OPTIONS = (
    "node",
    "peers",
    "join",
    "role",
    "follows",
    "port_offset",
    "group",
    "readmit",
    "priority",
    "zone",
    "secret",
    "tls",
    "reads",
    "max_staleness",
    "timeout",
    "lease_timeout",
    "compatibility",
    "collation",
    "round_decimals",
    "skip_postgresql_sql",
    "isolation_level",
    "transaction_mode",
    "slow_statement",
    "init_command",
    "functions",
    "election_timeout",
    "apply_timeout",
    "max_transaction_bytes",
    "wal_limit",
    "page_size",
    "log_entries",
    "log_bytes",
    "snapshot_rate",
    "on_divergence",
    "archive",
    "mode",
    "host",
)
_SQLITE3_OPTIONS = frozenset(
    {"check_same_thread", "detect_types", "uri", "factory", "cached_statements", "autocommit"}
)


@dataclass(frozen=True, slots=True)
class Problem:
    """A wrong value: ``path`` says where it stands, ``text`` what was found, ``advice`` what to write instead.

    ``id`` is the number of its system check, such as ``"E003"``.
    """

    id: str
    path: str
    text: str
    advice: str

    def __str__(self) -> str:
        return f"{self.path} {self.text} {self.advice}"


class Given:
    """The content of ``DATABASES[alias]``; ``problems`` lists what is wrong with it, in the order found.

    A reader of an option reports a wrong value here and continues with the default, so that all problems are found.
    """

    def __init__(self, alias: str, database: Mapping[str, Any]) -> None:
        self.alias = alias
        self.path = f'DATABASES["{alias}"]'
        self.database = database
        self.options: Mapping[str, Any] = database.get("OPTIONS") or {}
        self.problems: list[Problem] = []

    def option(self, name: str) -> Any:
        """``OPTIONS[name]``, unchecked; None where it is not given, which means the default."""
        return self.options.get(name)

    def problem(self, number: str, option: str, text: str, advice: str) -> None:
        """Report ``option``: a name of :data:`OPTIONS`, or else the path below the alias, such as ``["NAME"]``."""
        path = f'{self.path}["OPTIONS"]["{option}"]' if option in OPTIONS else f"{self.path}{option}"
        self.problems.append(Problem(number, path, text, advice))

    def choice(self, number: str, option: str, choices: Sequence[T], advice: str, word: object = None) -> T | None:
        """Return an option that must be one of ``choices``, or else None. ``word`` is its normalized value."""
        value = self.option(option)
        found = next((each for each in choices if each == (word or value)), None)
        if found is None and value is not None:
            self.problem(number, option, f"is {value!r}.{suggest(word or str(value).lower(), choices)}", advice)
        return found

    def flag(self, number: str, option: str, *, default: bool, advice: str = "Write True or False.") -> bool:
        """Return an option that must be a truth value."""
        value = self.option(option)
        if not isinstance(value, bool | None):
            self.problem(number, option, f"is {value!r}.", advice)
        return value if isinstance(value, bool) else default

    def has_problem(self, number: str) -> bool:
        """Return whether one of this number was reported."""
        return any(problem.id == number for problem in self.problems)

    def check_keys(self) -> None:
        """Report the keys that no option has, and options beside ``OPTIONS``."""
        for key in self.options:
            if key in OPTIONS:
                continue
            if key in _SQLITE3_OPTIONS:
                advice = "It belongs to the sqlite3 module, which is not used here. Remove it."
            else:
                advice = f"{suggest(key, OPTIONS)} Write one of {', '.join(OPTIONS)}.".strip()
            self.problem("E001", f'["OPTIONS"]["{key}"]', "is not an option of this backend.", advice)
        for key in self.database:
            if key in OPTIONS:
                self.problem(
                    "E001", f'["{key}"]', "is in the wrong place.", f'Write it as {self.path}["OPTIONS"]["{key}"].'
                )
