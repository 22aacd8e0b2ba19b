"""What members compare, since no entry can carry it: how SQLite was built, and what the C library computes."""

from __future__ import annotations

import math
import os
import platform
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from decimal import Context, Decimal
from pathlib import Path

import apsw
import pytest

from django_raftsqlite.core.sqlite.determinism import capabilities
from django_raftsqlite.core.sqlite.determinism.functions import FunctionRegistry
from django_raftsqlite.core.sqlite.entry import Parameters
from django_raftsqlite.core.sqlite.sql import pragmas

WITHOUT_FMA = "glibc.cpu.hwcaps=-AVX2,-FMA,-FMA4,-AVX2_Usable,-FMA_Usable"


def elsewhere(expression: str, before: str = "", **environment: str) -> str:
    """What an expression gives in a process with another environment."""
    imports = "from django_raftsqlite.core.sqlite.determinism import capabilities as computing"
    program = f"import apsw\n{before}\n{imports}\nprint({expression})"
    command = [sys.executable, "-c", program]
    return subprocess.run(
        command, env={**os.environ, **environment}, capture_output=True, text=True, check=True, timeout=60
    ).stdout.strip()


def answers(told: str) -> dict[str, str]:
    return dict(word.split(":") for word in told.split())


@pytest.mark.slow
def test_two_processes_of_one_machine_tell_the_same() -> None:
    here = [capabilities.mathematics(), capabilities.build(), capabilities.limits([]), capabilities.settings([])]
    there = "*[computing.mathematics(), computing.build(), computing.limits([]), computing.settings([])]"
    assert elsewhere(there) == " ".join(here)
    assert elsewhere("computing.local_time()") == capabilities.local_time()


def test_each_function_of_the_c_library_is_told_by_itself() -> None:
    told = answers(capabilities.mathematics())
    assert {"acos", "exp", "ln", "log2", "pow", "sin", "tanh"} <= told.keys()
    assert "none" not in told.values()
    assert len(set(told.values())) == len(told)


def processor_has_fma() -> bool:
    try:
        return " fma " in Path("/proc/cpuinfo").read_text(encoding="ascii", errors="replace")
    except OSError:
        return False


@pytest.mark.slow
@pytest.mark.skipif(
    platform.libc_ver()[0] != "glibc" or platform.machine() != "x86_64" or not processor_has_fma(),
    reason="only glibc can be told to overlook a part of the processor",
)
@pytest.mark.may_skip
def test_a_processor_on_which_the_last_digit_is_another_one_is_told() -> None:
    here = answers(capabilities.mathematics())
    there = answers(elsewhere("computing.mathematics()", GLIBC_TUNABLES=WITHOUT_FMA))
    assert {"exp", "pow", "sin"} <= {name for name in here if here[name] != there[name]}
    assert elsewhere("computing.build()", GLIBC_TUNABLES=WITHOUT_FMA) == capabilities.build()


@pytest.mark.parametrize(
    ("name", "exactly"), [("exp", Context.exp), ("ln", Context.ln), ("log10", Context.log10)], ids=str
)
def test_what_is_asked_is_hard_to_round(name: str, exactly: Callable[[Context, Decimal], Decimal]) -> None:
    """The exact result lies within a thousandth of the middle between two numbers, so that libraries disagree."""
    context = Context(prec=60, Emax=10**6, Emin=-(10**6))
    for argument in dict(capabilities._hard())[name]:
        result = exactly(context, Decimal(argument / 1024))
        steps = context.divide(result, Decimal(math.ulp(float(result))))
        assert abs(context.remainder(steps, Decimal(1)) - Decimal("0.5")) < Decimal("0.001")


def test_the_build_tells_what_statements_depend_on_and_nothing_else() -> None:
    told = {word.partition("=")[0] for word in capabilities.build().split()}
    assert {"ENABLE_MATH_FUNCTIONS", "COVERING_INDEX_SCAN", "NUMBERS"} <= told
    assert not {word for word in told if word.startswith(("COMPILER", "THREADSAFE", "DEFAULT_", "MAX_", "MUTEX"))}


def test_a_process_that_lets_sqlite_plan_otherwise_tells_so() -> None:
    before = "apsw.shutdown(); apsw.config(apsw.SQLITE_CONFIG_COVERING_INDEX_SCAN, False)"
    there = elsewhere("computing.build()", before)
    assert set(there.split()) ^ set(capabilities.build().split()) == {
        "COVERING_INDEX_SCAN=0",
        "COVERING_INDEX_SCAN=1",
    }


def test_the_limits_are_those_that_a_statement_meets() -> None:
    told = dict(word.split("=") for word in capabilities.limits([]).split())
    connection = apsw.Connection(":memory:")
    assert int(told["VARIABLE_NUMBER"]) == connection.limit(apsw.SQLITE_LIMIT_VARIABLE_NUMBER)
    assert int(told["LENGTH"]) == connection.limit(apsw.SQLITE_LIMIT_LENGTH)
    assert "WORKER_THREADS" not in told


@pytest.mark.parametrize(
    ("pragma", "told"),
    [
        ("case_sensitive_like = ON", "case_sensitive_like=1"),
        ("reverse_unordered_selects = ON", "REVERSE_SCANORDER=1"),
        ("trusted_schema = OFF", "TRUSTED_SCHEMA=0"),
    ],
)
def test_a_registrar_that_runs_a_pragma_is_told(pragma: str, told: str) -> None:
    """It runs on the apply connection, too, where LIKE and the order of rows would be others than elsewhere."""

    def registrar(registry: FunctionRegistry) -> None:
        registry.execute(f"PRAGMA {pragma}")

    assert set(capabilities.settings([registrar]).split()) - set(capabilities.settings([]).split()) == {told}


def test_what_each_transaction_sets_anew_is_no_difference() -> None:
    def registrar(registry: FunctionRegistry) -> None:
        for name, default in pragmas.STATE.items():
            registry.execute(f"PRAGMA {name} = {1 - default}")

    assert capabilities.settings([registrar]) == capabilities.settings([])


@pytest.fixture
def zone(monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[str], str]]:
    """What is told of the local time in a time zone."""

    def local_time_in(name: str) -> str:
        monkeypatch.setenv("TZ", name)
        time.tzset()
        return capabilities.local_time()

    with monkeypatch.context() as monkeypatch:
        yield local_time_in
    time.tzset()


def test_a_time_zone_is_known_by_what_its_clocks_show(zone: Callable[[str], str]) -> None:
    assert zone("UTC0") == zone("GMT0") == zone("<+00>0")
    assert zone("CET-1") != zone("UTC0")
    assert zone("CET-1CEST,M3.5.0,M10.5.0/3") != zone("CET-1")
    assert zone("CET-1CEST,M3.5.0,M10.5.0/3") != zone("CET-1CEST,M4.1.0,M10.5.0/3")


@pytest.mark.parametrize(
    ("definition", "borrowed"),
    [
        ("CREATE TABLE u(a, b AS (sin(a)))", {"sin"}),
        ("CREATE TABLE u(a CHECK (Power (a, 2) > log(a)))", {"pow", "log10"}),
        ("CREATE INDEX i ON t(EXP(a))", {"exp"}),
        ("CREATE TRIGGER r AFTER INSERT ON t BEGIN UPDATE t SET a = tanh(a); END", {"tanh"}),
        ("CREATE VIEW v AS SELECT cot(a) FROM t", {"tan"}),
        ("CREATE TABLE u(a DEFAULT (datetime('now', 'LocalTime')))", {"localtime"}),
        ("CREATE TRIGGER r AFTER INSERT ON t BEGIN UPDATE t SET a = datetime(a, 'utc'); END", {"localtime"}),
        ("CREATE TABLE log(exp, sin INTEGER)", set()),
        ("CREATE TABLE IF NOT EXISTS log(a REFERENCES log(a), localtime)", set()),
        ("CREATE TRIGGER r AFTER INSERT ON t BEGIN INSERT INTO log(a) VALUES (round(sqrt(2), 1)); END", set()),
        ("CREATE TABLE u(a DEFAULT (datetime('now')), b DEFAULT 'sin(1)')", set()),
    ],
)
def test_what_a_schema_has_the_c_library_compute_is_found(definition: str, borrowed: set[str]) -> None:
    """A table that is named like a function is none, nor is a text."""
    connection = apsw.Connection(":memory:")
    connection.create_scalar_function("cot", abs, 1, deterministic=True)
    connection.execute("CREATE TABLE t(a)")
    assert capabilities.c_functions_of_schema(connection) == set()
    connection.execute(definition)
    assert capabilities.c_functions_of_schema(connection) == borrowed


@pytest.mark.parametrize(
    ("sql", "parameters", "borrowed"),
    [
        ("UPDATE t SET a = a + 1, sin = ? WHERE b = 'sin(1)'", (1,), set()),
        ("UPDATE t SET a = EXP(?) * cos (a)", (1,), {"exp", "cos"}),
        ("INSERT INTO t VALUES (datetime('now'), ?)", ("now",), set()),
        ("INSERT INTO t VALUES (datetime('now', ?), 1)", ("localtime",), {"localtime"}),
        ("INSERT INTO t VALUES (datetime('now', :how), 1)", {"how": "UTC"}, {"localtime"}),
        ("INSERT INTO t VALUES (?, 'utc')", ("localtime",), set()),
        ("INSERT INTO t VALUES (date('now', 'localtime'), 1)", None, {"localtime"}),
        (f"INSERT INTO t VALUES {'(1, 2), ' * 50_000} (1, 2) ON CONFLICT DO UPDATE SET a = ln(a)", (), {"ln"}),
    ],
)
def test_what_a_write_has_the_c_library_compute_is_found(
    sql: str, parameters: Parameters, borrowed: set[str]
) -> None:
    """In its text, or by a parameter that says how a date is meant."""
    assert capabilities.c_functions_of_statement(sql, parameters) == borrowed
