"""Members with different versions of Python compute the generator's writes alike."""

from __future__ import annotations

import os
import subprocess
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
from tests.support.ports import free_ports
from tests.support.seeds import SOAK, choose_seed

from .members import ROOT, SETTINGS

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
    peers = [f"127.0.0.1:{port}" for port in free_ports(3)]

    def django(member: int, *words: str, apps: tuple[str, ...] = ()) -> dict[str, object]:
        options = {"node": peers[member], "peers": peers, "secret": "s" * 32, "compatibility": "postgresql"}
        options |= {"collation": "en_US", "timeout": scaled(20), "election_timeout": 3}
        module = f"settings_{member}_{len(apps)}"
        (tmp_path / f"{module}.py").write_text(SETTINGS % (str(tmp_path / f"{member}.sqlite3"), options, apps))
        path = [tmp_path, ROOT, *([compiled, sysconfig.get_path("purelib")] if member == 2 else [])]
        return {
            "args": [other.path if member == 2 else sys.executable, "-m", "django", *words, "--settings", module],
            "env": {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, path))},
            "text": True,
        }

    def verification() -> subprocess.CompletedProcess[str] | None:
        assert all(node.poll() is None for node in nodes), (tmp_path / "nodes.log").read_text()
        done = subprocess.run(**django(0, "raft", "verify"), capture_output=True, check=False)
        return None if done.returncode == 2 else done

    with ExitStack() as stack:
        log = stack.enter_context((tmp_path / "nodes.log").open("a"))
        nodes = []
        for member in range(3):
            nodes.append(
                stack.enter_context(subprocess.Popen(**django(member, "raft", "node"), stdout=log, stderr=log))
            )
            stack.callback(nodes[-1].kill)
        wait_until("all members answer", verification, 90, every=1)
        code = f"from {__name__} import write; write({choose_seed()}, {WRITES})"
        apps = ("django.contrib.contenttypes", "django.contrib.postgres", "tests.queries")
        written = subprocess.run(**django(0, "shell", "-v0", "-c", code, apps=apps), capture_output=True, check=False)
        assert written.returncode == 0, written.stderr
        assert int(written.stdout) > WRITES / 2
        verified = wait_until("all members answer", verification, 90, every=1)
        assert verified.returncode == 0, verified.stdout
    # A member whose result differs would copy the others' database, and then be equal again.
    assert "suspect" not in (tmp_path / "nodes.log").read_text()
