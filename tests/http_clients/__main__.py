"""``make http-clients``: run the test suites of rqlite's clients, and compare the failures with the known ones.

The exit status is 1 if any other test failed.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import venv
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.archives import extract_all

from .servers import PORTS, serving

HERE = Path(__file__).parent
CACHE = HERE.parents[1] / ".cache" / "http-clients"


@dataclass(frozen=True, slots=True)
class Suite:
    """The tests in the source release of a client.

    ``fail`` maps each test that is known to fail to the reason. Files whose names contain a word of ``without`` test
    other servers, and are left out. ``adds`` holds the files that the release lacks, by name in the folder of tests.
    ``needs`` lists other required packages.
    """

    name: str
    version: str
    fail: dict[str, str] = field(default_factory=dict)
    without: tuple[str, ...] = ()
    adds: dict[str, Path | str] = field(default_factory=dict)
    needs: tuple[str, ...] = ()


SQLALCHEMY = f"""
[sqla_testing]
requirement_cls = conftest:Requirements
profile_file = profiles.txt
[db]
default = rqlite+pyrqlite://127.0.0.1:{PORTS[0]}/
"""

SUITES = (
    Suite("rqdb", "1.6.5", adds={"helper.py": ""}),
    Suite(
        "tangled-pyrqlite",
        "0.1.9",
        fail={"test_connection_with_threading_lock_has_lock": "threading.Lock is no class before Python 3.13"},
        without=("redis", "valkey"),
        adds={"conftest.py": HERE / "tangled_conftest.py"},
    ),
    Suite(
        "sqlalchemy-rqlite",
        "2.0",
        fail={
            **dict.fromkeys(
                (
                    f"{kind}Test::test_round_trip{variant}"
                    for kind in ("Date", "DateTimeCoercedToDateTime", "Time", "TimeMicroseconds")
                    for variant in ("", "_decorated")
                ),
                "pyrqlite converts the value, and SQLAlchemy expects text",
            ),
            **dict.fromkeys(
                (f"ReturningGuardsTest::test_{verb}_single" for verb in ("insert", "update", "delete")),
                "pyrqlite claims a SQLite without RETURNING, but it works",
            ),
            "ComponentReflectionTest::test_metadata": "two variants need an attached database",
            "DifficultParametersTest::test_round_trip_same_named_column": "pyrqlite sees parameters in names",
            "ExceptionTest::test_integrity_error": "pyrqlite raises one class for all errors",
        },
        adds={
            "conftest.py": HERE / "sqlalchemy_conftest.py",
            "test.cfg": SQLALCHEMY,
            "test_suite.py": "from sqlalchemy.testing.suite import *",
        },
        needs=("pyrqlite==2.2.3", "SQLAlchemy==2.0.59"),
    ),
)


def fetch(suite: Suite) -> Path:
    """Download the suite from PyPI unless cached, add the missing files, and return the folder of tests."""
    source = CACHE / f"{suite.name}-{suite.version}"
    if not source.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=CACHE) as folder:
            release = f"{suite.name}=={suite.version}"
            pip = [sys.executable, "-m", "pip", "download", "--quiet", "--disable-pip-version-check", "--no-deps"]
            subprocess.run([*pip, "--no-binary", suite.name, "--dest", folder, release], check=True)
            (archive,) = Path(folder).glob("*.tar.gz")
            with tarfile.open(archive) as packed:
                extract_all(packed, folder)
            (unpacked,) = (path for path in Path(folder).iterdir() if path.is_dir())
            unpacked.rename(source)
    (source / "tests").mkdir(exist_ok=True)
    for name, added in suite.adds.items():
        (source / "tests" / name).write_text(added if isinstance(added, str) else added.read_text())
    return source / "tests"


def environment() -> Path:
    """Create a virtual environment with the clients, unless one is up to date, and return the path of its Python."""
    folder = CACHE / "venv"
    python = folder / "bin" / "python"
    releases = [each for suite in SUITES for each in (f"{suite.name}=={suite.version}", *suite.needs)]
    wanted = " ".join([*releases, "greenlet", "pytest", "pytest-asyncio"])
    stamp = folder / "installed"
    if not stamp.exists() or stamp.read_text() != wanted:
        shutil.rmtree(folder, ignore_errors=True)
        venv.create(folder, with_pip=True)
        pip = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        subprocess.run([*pip, *wanted.split()], check=True)
        stamp.write_text(wanted)
    return python


def run(suite: Suite, python: Path, tests: Path) -> bool:
    """Run the suite's tests, and return whether only known failures occurred."""
    files = [path for path in sorted(tests.glob("test_*.py")) if not any(word in path.name for word in suite.without)]
    options = ["-q", "-rfE", "--tb=short", "--disable-warnings", "-p", "no:cacheprovider", "-c", os.devnull]
    done = subprocess.run(
        [python, "-m", "pytest", *options, *files],
        cwd=tests,
        capture_output=True,
        timeout=3600,
        text=True,
        check=False,
    )
    # SQLAlchemy adds the dialect to the name of each class.
    named = re.findall(r"^(?:FAILED|ERROR) \S*?::(?:(\w+?)(?:_sqlite\+\w+)?::)?(\w+)", done.stdout, re.MULTILINE)
    failed = {test if test in suite.fail else f"{case}::{test}" for case, test in named}
    unexpected, healed = failed - suite.fail.keys(), suite.fail.keys() - failed
    if unexpected or done.returncode not in {0, 1}:
        print(done.stdout, done.stderr)
    print(f"{suite.name} {suite.version}: {done.stdout.strip().splitlines()[-1]}")
    for name in sorted(failed):
        print(f"  {name} fails: {suite.fail.get(name, 'this is new')}")
    for name in sorted(healed):
        print(f"  {name} passes now")
    return not unexpected and done.returncode == (1 if failed else 0)


def main() -> int:
    """Run all suites."""
    python = environment()
    fetched = [(suite, fetch(suite)) for suite in SUITES]
    with tempfile.TemporaryDirectory(prefix="http-clients-") as folder, serving(Path(folder) / "group"):
        good = [run(suite, python, tests) for suite, tests in fetched]
    return 0 if all(good) else 1


if __name__ == "__main__":
    sys.exit(main())
