"""Descriptions of this machine's SQLite build and C library, which can make a statement's results differ by node.

SQLite uses the C library for local time, and for sines and logarithms, whose last digit may differ between releases
or processors. The members of a cluster compare the descriptions that this module returns.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from functools import cache, lru_cache
from typing import Any, Final

import apsw

from ...common.unhooked import UnhookedConnection
from .. import forking
from ..entry import Parameters
from ..text import MAX_CACHED_LENGTH, Token, tokens
from .extensions import Extension
from .functions import Registrar, register
from .stemmer import STEMMER, STEMMING_FUNCTIONS

LOCAL_TIME: Final = "localtime"

_HARD: Final = """
acos 36203 63822 98338 179458 260707 326968 378448 458518 500947 516515 526636 599524 708391 772513 942340 998186
acosh 5003 7754 14777 19849 19996 20602 29430 30719 33714 53693 57232 60465 62954 74085 74667 78672
asin 24147 46860 318947 320279 327743 355664 426629 516601 528849 528887 577517 649856 685691 805425 854732 956963
asinh 4517 8407 16364 29808 40148 47289 47725 48007 61347 65318 72859 82462 88368 89599 94809 95056
atan 19625 21025 22322 26717 28112 41375 43449 55764 67676 72123 74962 76284 83949 85999 92365 96780
atan2 7907 8465 16216 21611 23111 32593 41877 47410 49334 57499 63012 63182 74671 80915 87830 93857
atanh 6206 108711 135118 140719 187952 259198 437746 477545 502633 552437 665013 685847 696247 731695 748653 929998
cos 258 5950 42785 43012 43969 45103 45536 49421 53951 55963 57329 76440 84265 88318 89763 94718
cosh 2827 3002 20790 20801 23019 25731 26064 27302 28046 40584 46161 60208 61970 62774 72363 82094
exp 4189 5814 15098 18416 20264 20304 25731 26064 27302 28046 40584 46161 60208 61970 62774 82094
ln 6604 13056 18985 25772 35081 36795 38503 40476 67700 68780 76154 79458 85016 94067 95881 98776
log10 4075 10628 17010 25117 28514 39002 42422 46144 47639 56539 59332 70542 77517 84911 87396 97501
log2 4247 22591 27516 28861 45182 46256 50951 55032 57614 61772 71419 85737 90364 92512 94101 95211
pow 9610 11740 16690 17535 18585 32193 50047 56820 59382 66434 66862 74878 79628 83086 89952 91205
sin 10565 24049 26504 51288 55396 56146 62866 65115 68457 74037 75151 76688 81248 87725 88614 98858
sinh 1268 13447 25731 26064 27302 28046 40584 46161 49862 51698 60208 61970 62774 72363 75367 82094
tan 11928 24873 27386 32036 32334 41431 49279 50620 51309 52392 72816 80821 85865 87798 89616 97065
tanh 2133 3564 3567 3688 3752 6397 7347 8214 9098 10491 11810 12487 13049 13267 14829 15243
"""
"""For each math function, 16 test arguments (see :data:`_ARGUMENTS`) that reveal differences between C libraries.

The exact results lie almost halfway between two floating-point numbers: they are the closest cases among 60,000 that
were computed to 200 bits. Few libraries round such results correctly, so two libraries hardly ever agree on all 16.
Of random arguments, only one in a thousand would reveal a difference. All arguments are exact in binary.
"""

_ARGUMENTS: Final = {
    "acos": "acos(? / 1048576.0)",
    "acosh": "acosh(1 + ? / 1024.0)",
    "asin": "asin(? / 1048576.0)",
    "atan2": "atan2(? / 1024.0, 7.0)",
    "atanh": "atanh(? / 1048576.0)",
    "pow": "pow(? / 1024.0, 1.7)",
}
"""The SQL expression that tests each function. An unlisted function is tested with `name(? / 1024.0)`."""

_SAME: Final = {"log": "log10", "power": "pow", "cot": "tan"}
"""A map from SQL math functions that have no test of their own to the tested function that they rely on.

For example, Django computes `cot` from `tan`.
"""

_PRINTED: Final = (
    "quote(?1), printf('%.17g|%!.26g|%.3f|%e', ?1, ?1, ?1, ?1), CAST(CAST(?1 AS TEXT) AS REAL), round(?1, 2),"
    " CAST(printf('%.25e', ?1) AS REAL), ?1 * 1.1 + 0.7"
)

_COMPILED: Final = """
ALLOW_ROWID_IN_VIEW BUG_COMPATIBLE_20160819 CASE_SENSITIVE_LIKE DISABLE_SKIPAHEAD_DISTINCT ENABLE_CARRAY ENABLE_FTS3
ENABLE_FTS3_PARENTHESIS ENABLE_FTS3_TOKENIZER ENABLE_FTS4 ENABLE_FTS5 ENABLE_GEOPOLY ENABLE_HIDDEN_COLUMNS ENABLE_ICU
ENABLE_MATH_FUNCTIONS ENABLE_OFFSET_SQL_FUNC ENABLE_ORDERED_SET_AGGREGATES ENABLE_PERCENTILE ENABLE_QPSG ENABLE_RTREE
ENABLE_SORTER_REFERENCES ENABLE_STAT4 ENABLE_UNKNOWN_SQL_FUNCTION ENABLE_UPDATE_DELETE_LIMIT INT64_TYPE
LIKE_DOESNT_MATCH_BLOBS MIXED_ENDIAN_64BIT_FLOAT RTREE_INT_ONLY SOUNDEX STRICT_SUBTYPE SUBSTR_COMPATIBILITY
"""
"""The compile options that affect results or plans, which members compare (https://sqlite.org/compile.html).

Members also compare the options that omit a part of SQL. Options for speed, memory, threads, files and the C
interface are left out, so that members with the same results do not appear to differ. Do not add a name here: older
releases would not report it, and would appear to differ. Compare a new option in a new field of the handshake.
"""

_OMITTED: Final = """
AUTOINIT COMPILEOPTION_DIAGS DEPRECATED DESERIALIZE GET_TABLE LOAD_EXTENSION LOOKASIDE PROGRESS_CALLBACK SEH
SHARED_CACHE TCL_VARIABLE TRACE
"""
"""The features that an `OMIT_...` option can remove without affecting any statement."""

_SETTINGS: Final = (
    "DQS_DDL",
    "DQS_DML",
    "ENABLE_QPSG",
    "ENABLE_TRIGGER",
    "ENABLE_VIEW",
    "REVERSE_SCANORDER",
    "TRUSTED_SCHEMA",
)
"""The `SQLITE_DBCONFIG_...` settings on which a statement may depend."""

_PRAGMAS: Final = ("analysis_limit", "automatic_index", "full_column_names", "query_only", "short_column_names")
"""The pragmas that may affect statements, and whose values members therefore compare.

The pragmas in :data:`~..sql.pragmas.STATE` need no comparison, because each transaction carries their values.
"""

_NO_LIMITS_OF_STATEMENTS: Final = frozenset({"ATTACHED", "WORKER_THREADS"})

_BEFORE_TABLES: Final = frozenset({"EXISTS", "INTO", "ON", "REFERENCES", "TABLE", "VIEW"})
_LOCAL_TIME: Final = frozenset({"localtime", "utc"})
"""The modifiers of SQLite's date functions that depend on the time zone."""


@cache
def mathematics() -> str:
    """Return the C library's math functions, each with a digest of its test results: `"acos:3f0a acosh:..."`."""
    with scratch_connection() as connection:
        return " ".join(f"{name}:{_answers(connection, name, hard)}" for name, hard in _hard())


def _hard() -> Iterator[tuple[str, list[int]]]:
    for line in _HARD.strip().splitlines():
        name, *arguments = line.split()
        yield name, [int(argument) for argument in arguments]


def _answers(connection: apsw.Connection, name: str, arguments: list[int]) -> str:
    sql = f"SELECT {_ARGUMENTS.get(name, f'{name}(? / 1024.0)')}"
    try:
        results = [connection.execute(sql, (argument,)).get for argument in arguments]
    except apsw.SQLError:
        return "none"  # SQLite was built without the function, so Django supplies one
    return _digest(struct.pack(f"<{len(results)}d", *results))


@cache
def build() -> str:
    """Return SQLite's build options and behavior that may affect results or plans, sorted and space-separated."""
    with scratch_connection() as connection:
        options = (option for (option,) in connection.execute("PRAGMA compile_options"))
        words = {option for option in options if _affects_results(option.partition("=")[0])}
        # A program that embeds SQLite can disable covering index scans for the whole process. Only a query plan
        # reveals that setting.
        connection.execute("CREATE TABLE t(a, b); CREATE INDEX i ON t(a)")
        ((*_, plan),) = connection.execute("EXPLAIN QUERY PLAN SELECT a FROM t")
        words.add(f"COVERING_INDEX_SCAN={int('INDEX' in plan)}")
        words.add(f"NUMBERS={_numbers(connection)}")
    return " ".join(sorted(words))


def _affects_results(option: str) -> bool:
    omitted = option.removeprefix("OMIT_")
    return option in _COMPILED.split() or (omitted != option and omitted not in _OMITTED.split())


def _numbers(connection: apsw.Connection) -> str:
    """Return a digest of how SQLite parses, prints and sums floats, which depends on the compiler that built it."""
    drawn = hashlib.shake_256(b"numbers").digest(8 * 200)
    answers = [str(connection.execute(f"SELECT {_PRINTED}", (number,)).fetchall()) for number in _doubles(drawn)]
    rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)"
    answers.append(str(connection.execute(f"{rows} SELECT sum(0.1 * i), avg(1.0 / i) FROM n").fetchall()))
    return _digest("".join(answers).encode())


def _doubles(drawn: bytes) -> Iterator[float]:
    """Yield test floats made from the random bytes ``drawn``: alternately one of any magnitude and one below 1e6."""
    for whole, real in zip(struct.iter_unpack("<q", drawn), struct.iter_unpack("<d", drawn), strict=True):
        yield real[0]
        yield whole[0] % 10**9 / 1000


def settings(registrars: Iterable[Registrar]) -> str:
    """Return the connection settings that affect statements, as sorted `name=value` words for members to compare.

    The settings are the build's defaults, unless a registrar (a callable that sets up each connection) runs a PRAGMA.
    """
    with scratch_connection(registrars) as connection:
        words = [f"{name}={connection.config(getattr(apsw, f'SQLITE_DBCONFIG_{name}'), -1)}" for name in _SETTINGS]
        words += [f"{name}={connection.pragma(name)}" for name in _PRAGMAS]
        like = connection.execute("SELECT 'a' NOT LIKE 'A'").get
        words.append(f"case_sensitive_like={like}")
    return " ".join(sorted(words))


def limits(registrars: Iterable[Registrar]) -> str:
    """Return a connection's limits as sorted `name=value` words for members to compare.

    A statement that exceeds a limit fails (https://sqlite.org/limits.html).
    """
    prefix = "SQLITE_LIMIT_"
    names = {name.removeprefix(prefix) for name in dir(apsw) if name.startswith(prefix)} - _NO_LIMITS_OF_STATEMENTS
    with scratch_connection(registrars) as connection:
        return " ".join(f"{name}={connection.limit(getattr(apsw, prefix + name))}" for name in sorted(names))


def extensions_of(registrars: Iterable[Registrar]) -> list[Extension]:
    """Return the SQLite extensions that are loaded by ``registrars``, the callables that set up each connection.

    Raises OperationalError if an extension cannot be loaded.
    """
    with forking.opening, closing(UnhookedConnection(":memory:")) as connection:
        return register(connection, registrars)[0].extensions


def local_time() -> str:
    """Return a digest of the offset of `'localtime'` from UTC in each week from 1970 to 2037.

    The name of the time zone would not do: two names may denote one zone, and without zone data every name means UTC.
    """
    weeks = "WITH RECURSIVE n(t) AS (SELECT 0 UNION ALL SELECT t + 604800 FROM n WHERE t < 2145916800)"
    offsets = f"{weeks} SELECT group_concat(strftime('%s', t, 'unixepoch', 'localtime') - t) FROM n"
    with scratch_connection() as connection:
        return _digest(str(connection.execute(offsets).get).encode())


DEFINITIONS_KEPT: Final = 16_384
"""The number of CREATE statements for which :func:`c_functions_of_schema` caches the functions that they use.

After each schema change, the whole schema is scanned again. The cache only helps if the whole schema fits.
"""


def c_functions_of_schema(connection: apsw.Connection) -> frozenset[str]:
    """Return the C library functions that the schema uses, such as `sin`, or :data:`LOCAL_TIME` for the time zone.

    The search covers columns, defaults, constraints, indexes, triggers and views.
    """
    rows: Any = connection.execute("SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL").fetchall()
    return frozenset(name for (sql,) in rows for name in _c_functions_of_definition(sql))


@lru_cache(maxsize=DEFINITIONS_KEPT)
def _c_functions_of_definition(sql: str) -> frozenset[str]:
    return c_functions_of_statement(sql, ())


def c_functions_of_statement(sql: str, parameters: Parameters) -> frozenset[str]:
    """Return the C library functions, such as `sin` or local time, on which a statement's result depends.

    Only the beginning and end of a very long statement are searched, since the middle usually repeats similar rows.
    """
    found = _calls(
        sql if len(sql) <= MAX_CACHED_LENGTH else sql[: MAX_CACHED_LENGTH // 2] + sql[-MAX_CACHED_LENGTH // 2 :]
    )
    if len(sql) > MAX_CACHED_LENGTH and "pg1_" in sql and any(f"{name}(" in sql for name in STEMMING_FUNCTIONS):
        found |= {STEMMER}
    if _DATE not in found:
        return found
    values = parameters.values() if isinstance(parameters, Mapping) else parameters or ()
    uses_time_zone = any(isinstance(value, str) and value.lower() in _LOCAL_TIME for value in values)
    return found - {_DATE} | ({LOCAL_TIME} if uses_time_zone else frozenset())


_DATE: Final = "date"
_FUNCTIONS: Final = {
    **{name: name for name, _ in _hard()},
    **_SAME,
    **{
        f"pg1_{name}": _SAME.get(name, name)
        for name in ("acos", "asin", "cos", "cot", "exp", "ln", "power", "sin", "tan")
    },
    **dict.fromkeys(STEMMING_FUNCTIONS, STEMMER),
    **dict.fromkeys(["date", "datetime", "julianday", "strftime", "time", "unixepoch"], _DATE),
}
_WRITTEN: Final = [f"{name}{space}(" for name in _FUNCTIONS for space in ("", " ")]


@lru_cache(maxsize=2048)
def _calls(sql: str) -> frozenset[str]:
    """Return the C library functions that the SQL calls.

    The result includes :data:`_DATE` if any date function is called, since a parameter could make it use local time.
    """
    folded = sql.lower()
    if not any(call in folded for call in _WRITTEN):  # the usual case, and much faster than tokenizing
        return frozenset()
    found = set()
    padded = [Token("other", ""), *tokens(sql), Token("other", "")]
    for before, token, following in zip(padded, padded[1:], padded[2:], strict=False):
        name = token.name.lower()
        if token.kind == "string":
            if name in _LOCAL_TIME and before.text == "," and _DATE in found:
                found.add(LOCAL_TIME)
        elif name in _FUNCTIONS and following.text == "(" and before.text.upper() not in _BEFORE_TABLES:
            found.add(_FUNCTIONS[name])
    return frozenset(found)


@contextmanager
def scratch_connection(registrars: Iterable[Registrar] = ()) -> Iterator[apsw.Connection]:
    """Open an empty database in memory, with the backend's functions and those of ``registrars``."""
    with forking.opening, closing(UnhookedConnection(":memory:")) as connection:
        register(connection, registrars)
        yield connection


def _digest(answers: bytes) -> str:
    return hashlib.sha256(answers).hexdigest()[:8]
