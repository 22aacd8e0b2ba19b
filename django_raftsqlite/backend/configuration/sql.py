"""How the connections of an alias behave: their reads, transactions and SQL functions, and what each begins with."""

from __future__ import annotations

from enum import Enum

from django.core.exceptions import ImproperlyConfigured
from django.db.backends.sqlite3._functions import register  # type: ignore[import-untyped]
from django.utils.module_loading import import_string

from ...core.common.wording import kind, listed
from ...core.driver.freshness import LEVELS, Level
from ...core.sqlite.determinism.functions import FunctionRegistry, Registrar
from .. import functions as postgresql_functions
from ..functions import everyday
from .given import Given
from .read_only import is_query_only

TRANSACTION_MODES = ("DEFERRED", "IMMEDIATE", "EXCLUSIVE")
ISOLATION_LEVELS = ("serializable", "read committed")
COMPATIBILITIES = ("sqlite", "postgresql")


def read_compatibility(given: Given) -> str:
    """Return the database whose answers the ORM gives: one of COMPATIBILITIES."""
    advice = 'Write "sqlite", which is the default, or "postgresql".'
    return given.choice("E007", "compatibility", COMPATIBILITIES, advice) or "sqlite"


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


def read_isolation_level(given: Given, default: str) -> str:
    """Return one of ISOLATION_LEVELS. The option may also be a member of psycopg's ``IsolationLevel``."""
    value = given.option("isolation_level")
    level = " ".join(str(value.name if isinstance(value, Enum) else value).replace("_", " ").lower().split())
    advice = 'Write "serializable", which is the default, or "read committed".'
    return given.choice("E007", "isolation_level", ISOLATION_LEVELS, advice, level) or default


def read_level(given: Given) -> Level:
    """Return the read level outside of any ``with reads(...)``."""
    return given.choice("E007", "reads", LEVELS, f"Write one of {listed(LEVELS)}.") or "current"


def read_transaction_mode(given: Given) -> str | None:
    """Return the word after BEGIN; None for none."""
    word = str(given.option("transaction_mode")).upper()
    advice = f"Write one of {listed(TRANSACTION_MODES)}, or None."
    return given.choice("E007", "transaction_mode", TRANSACTION_MODES, advice, word)


def read_init_commands(given: Given) -> tuple[str, ...]:
    """Return the statements for a new connection, except the one that makes the alias read-only."""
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
    return tuple(command for part in value.split(";") if (command := part.strip()) and not is_query_only(part))


def read_registrars(given: Given) -> tuple[Registrar, ...]:
    """Return the functions that register SQL functions on every connection: Django's, then the project's."""
    path = given.option("functions")
    if path is None:
        return (register_django_functions,)
    if not isinstance(path, str):
        fault = f"a {type(path).__name__} is not a dotted path"
    else:
        try:
            if callable(function := import_string(path)):
                return (register_django_functions, function)
            fault = f"it is a {type(function).__name__}, which cannot be called"
        except (ImportError, ImproperlyConfigured) as error:
            fault = f"it cannot be imported ({error})"
    advice = 'Write the dotted path of a callable that takes a connection, such as "shop.sql.register".'
    given.problem("E006", "functions", f"is {path!r}: {fault}.", advice)
    return (register_django_functions,)


def register_django_functions(registry: FunctionRegistry) -> None:
    """Register the functions of Django's sqlite3 backend, such as REGEXP, and those for PostgreSQL's answers."""
    register(registry)
    postgresql_functions.register(registry)
    everyday.register(registry)
