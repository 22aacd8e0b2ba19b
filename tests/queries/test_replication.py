"""Members with different versions of Python compute the generator's writes alike."""

from __future__ import annotations

import os
import sys
import sysconfig
from collections import Counter
from contextlib import ExitStack, suppress
from importlib.metadata import version
from pathlib import Path

import pytest

from tests.django_suite.environment import Interpreter, NoInterpreter, find_interpreter, run
from tests.process.cluster import wait_until
from tests.support.deadlines import scaled
from tests.support.seeds import SOAK, choose_seed
from tests.support.sites import ROOT, Output

from .members import three_members

WRITES = int(os.environ.get("RAFTSQLITE_WRITES", "5000" if SOAK else "150"))


def other_python() -> Interpreter:
    for minor in range(14, 10, -1):
        if minor != sys.version_info.minor:
            with suppress(NoInterpreter):
                return find_interpreter(f"3.{minor}", "5.2")
    pytest.skip("no other version of Python is installed")


def write(first: int, count: int) -> None:
    """Commit the writes of some seeds, every other one in a transaction, and print how many succeeded."""
    from django.db import connection, transaction

    from .cases import create_tables, load_dataset
    from .databases import answer_of
    from .grammar import NAMES, Grammar
    from .tables import TABLES

    grammar, outcomes = Grammar(), Counter[bool]()
    create_tables(connection, TABLES)
    for seed in range(first, first + count):
        if (seed - first) % 10 == 0:
            load_dataset(connection, TABLES, seed // 10)
        code = grammar.case(seed, "any.write").code
        function = eval(f"lambda: {code}", NAMES)
        outcomes[answer_of(transaction.atomic(function) if seed % 2 else function).error is None] += 1
    print(outcomes[True])


@pytest.mark.timeout(600)
def test_three_members_stay_equal(tmp_path: Path) -> None:
    other, compiled = other_python(), tmp_path / "compiled"
    # The other Python shares this environment's packages, except the compiled ones.
    pins = [f"{name}=={version(name)}" for name in ("apsw", "msgpack")]
    wheels = ["--python-version", other.name, "--only-binary", ":all:", "--no-deps"]
    run(sys.executable, "-m", "pip", "install", *wheels, "--no-compile", "--target", compiled, *pins)
    members = three_members(tmp_path, [], collation="en_US", timeout=scaled(20), election_timeout=3)
    members[2].python = other.path
    members[2].import_from(ROOT, compiled, sysconfig.get_path("purelib"))

    def verification() -> list[Output]:
        assert all(node.running for node in nodes), [node.output for node in nodes]
        done = members[0].manage("raft", "verify", status=None)
        return [] if done.status == 2 else [done]

    with ExitStack() as stack:
        nodes = [stack.enter_context(member).start("raft", "node") for member in members]
        wait_until("all members answer", verification, 90, every=1)
        apps = ["django.contrib.contenttypes", "django.contrib.postgres", "tests.queries"]
        members[0].use("writing", f"INSTALLED_APPS += {apps}")
        written = members[0].shell(f"from {__name__} import write; write({choose_seed()}, {WRITES})")
        assert int(written) > WRITES / 2
        members[0].use("verifying")
        (verified,) = wait_until("all members answer", verification, 90, every=1)
        assert verified.status == 0, verified
    # A member whose result differs would copy the others' database, and then be equal again.
    assert not any("suspect" in node.output for node in nodes)
