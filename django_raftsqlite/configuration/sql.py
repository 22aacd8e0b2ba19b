"""How the connections of an alias behave: their reads, transactions and SQL functions, and what each begins with."""

from __future__ import annotations

from enum import Enum
from typing import cast

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.sqlite3._functions import register  # type: ignore[import-untyped]
from django.utils.module_loading import import_string

from ..common.wording import kind, listed, suggest
from ..dbapi.freshness import LEVELS, Level
from ..postgresql import functions as postgresql_functions
from ..postgresql.functions import everyday
from ..sqlite.determinism.functions import FunctionRegistry, Registrar
from .given import Given

TRANSACTION_MODES = ("DEFERRED", "IMMEDIATE", "EXCLUSIVE", "CONCURRENT")
ISOLATION_LEVELS = ("serializable", "read committed")
COMPATIBILITIES = ("sqlite", "postgresql")


def read_compatibility(given: Given) -> str:
    """Return the database whose answers the ORM gives: one of COMPATIBILITIES."""
    value = given.option("compatibility")
    if value is None or value in COMPATIBILITIES:
        return value or "sqlite"
    given.problem(
        "E007",
        "compatibility",
        f"is {value!r}.{suggest(str(value).lower(), COMPATIBILITIES)}",
        'Write "sqlite", which is the default, or "postgresql".',
    )
    return "sqlite"


def read_collation(given: Given, compatibility: str) -> str | None:
    """Return the locale by which text is sorted, or None for the order of code points."""
    value = given.option("collation")
    if value is None:
        return None
    if value != "en_US":
        hint = 'Write "en_US", the only locale that is supported, or remove the option to sort by code points.'
    elif compatibility != "postgresql":
        hint = 'It needs OPTIONS["compatibility"] = "postgresql". Add that, or remove the option.'
    else:
        return "en_US"
    given.problem("E007", "collation", f"is {value!r}.", hint)
    return None


def check_skipped_migrations(given: Given, compatibility: str) -> None:
    """Report a wrong list of the migrations in which PostgreSQL's SQL is skipped."""
    value = given.option("skip_postgresql_sql") or ()
    is_list = isinstance(value, list | tuple | set | frozenset)
    if not is_list or not all(isinstance(name, str) and name.count(".") == 1 for name in value):
        hint = 'Write a list of migrations, each with its app, such as ["shop.0007_add_trigger"].'
    elif value and compatibility != "postgresql":
        hint = 'It needs OPTIONS["compatibility"] = "postgresql". Add that, or remove the option.'
    else:
        return
    given.problem("E007", "skip_postgresql_sql", f"is {value!r}.", hint)


def read_round_decimals(given: Given) -> bool:
    """Return whether a decimal with more digits than SQLite keeps is rounded, and not refused."""
    value = given.option("round_decimals")
    if not isinstance(value, bool | None):
        given.problem("E007", "round_decimals", f"is {value!r}.", "Write True or False.")
    return value is True


def read_isolation_level(given: Given, default: str) -> str:
    """Return one of ISOLATION_LEVELS. The option may also be a member of psycopg's ``IsolationLevel``."""
    value = given.option("isolation_level")
    level = value.name if isinstance(value, Enum) else default if value is None else str(value)
    level = " ".join(level.replace("_", " ").lower().split())
    if level in ISOLATION_LEVELS:
        return level
    given.problem(
        "E007",
        "isolation_level",
        f"is {value!r}.{suggest(level, ISOLATION_LEVELS)}",
        'Write "serializable", which is the default, or "read committed".',
    )
    return "serializable"


def read_level(given: Given, default: Level) -> Level:
    """Return the read level outside of any ``with reads(...)``."""
    value = given.option("reads")
    if value is None:
        return default
    if value not in LEVELS:
        given.problem("E007", "reads", f"is {value!r}.{suggest(value, LEVELS)}", f"Write one of {listed(LEVELS)}.")
        return "local"
    return cast("Level", value)


def read_transaction_mode(given: Given) -> str | None:
    """Return the word after BEGIN; None for none."""
    value = given.option("transaction_mode")
    if value is None:
        return None
    if not isinstance(value, str) or value.upper() not in TRANSACTION_MODES:
        given.problem(
            "E007",
            "transaction_mode",
            f"is {value!r}.{suggest(str(value).upper(), TRANSACTION_MODES)}",
            f"Write one of {listed(TRANSACTION_MODES)}, or None.",
        )
        return None
    return value.upper()


def read_init_commands(given: Given) -> tuple[str, ...]:
    value = given.option("init_command")
    if value is None:
        return ()
    if not isinstance(value, str):
        given.problem(
            "E007",
            "init_command",
            f"is {kind(value)}.",
            'Write SQL text, statements separated by ";", such as "PRAGMA cache_size=-20000".',
        )
        return ()
    return tuple(command for part in value.split(";") if (command := part.strip()))


def read_registrars(given: Given) -> tuple[Registrar, ...]:
    """Return the functions that register SQL functions on every connection: Django's, then the project's."""
    path = given.option("functions")
    if path is None:
        return (register_django_functions,)
    try:
        return (register_django_functions, load_functions(path))
    except ImproperlyConfigured as error:
        given.problem(
            "E006",
            "functions",
            f"is {path!r}: {error}.",
            'Write the dotted path of a callable that takes a connection, such as "shop.sql.register".',
        )
        return (register_django_functions,)


def register_django_functions(registry: FunctionRegistry) -> None:
    """Register the functions of Django's sqlite3 backend, such as REGEXP, and those for PostgreSQL's answers."""
    register(registry)
    postgresql_functions.register(registry)
    everyday.register(registry)


def load_functions(path: object) -> Registrar:
    """Return the callable at a dotted path. Raises ImproperlyConfigured that says what is wrong with it, in words."""
    if not isinstance(path, str):
        raise ImproperlyConfigured(f"a {type(path).__name__} is not a dotted path")
    try:
        function = import_string(path)
    except ImportError as error:
        raise ImproperlyConfigured(f"it cannot be imported ({error})") from error
    if not callable(function):
        raise ImproperlyConfigured(f"it is a {type(function).__name__}, which cannot be called")
    return cast("Registrar", function)
