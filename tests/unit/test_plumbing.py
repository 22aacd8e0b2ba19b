"""Plumbing is written once: decoding, dates, write-then-rename, waiting with a deadline, and starting a child.

Deploy steps and ``jobs/leased.py`` cannot import the package, so they have their own.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Callable
from functools import cache
from pathlib import Path

import pytest

import django_raftsqlite

ROOT = Path(django_raftsqlite.__file__).parent


def calls(pattern: str) -> Callable[[str], bool]:
    return lambda source: re.search(pattern, source) is not None


def sleeps_until_a_deadline(source: str) -> bool:
    """Return whether some loop both sleeps, and compares the clock with a time."""
    if "time.sleep(" not in source:
        return False
    loops = [ast.unparse(node) for node in ast.walk(ast.parse(source)) if isinstance(node, ast.While)]
    return any(
        "time.sleep(" in loop and re.search(r"monotonic\(\) [<>]|[<>]=? monotonic\(\)", loop) for loop in loops
    )


RULES = {
    "decoding": calls(r"""(?i)["']utf.?(8.sig|16|32)|detect_encoding|codecs\.BOM"""),
    "dates": calls(r"strptime\(|parsedate|dateutil"),
    "renaming": calls(r"(?<!dataclasses)\.replace\([\w.]+(\(\))?\)|os\.replace\(|\.rename\(|shutil\.move\("),
    "waiting": sleeps_until_a_deadline,
    "children": calls(r"subprocess\.(Popen|run|call|check_call|check_output)\(|os\.(system|posix_spawn|popen)\("),
}

PLACES = {
    "decoding": {
        "core/common/decoding.py",
        "management/deploy_steps/files.py",
        "core/sqlite/file/recognition.py",  # says what a file is that should have been a database
    },
    "dates": set(),  # datetime.fromisoformat reads them
    "renaming": {
        "core/common/files.py",
        "management/deploy_steps/files.py",
        # These exchange a database and its WAL, in an order that survives a crash.
        "core/node/start/adoption.py",
        "core/sqlite/file/copying.py",
        "core/sqlite/replay/replacing.py",
    },
    "waiting": {
        "management/deploy_steps/commands.py",
        "changes.py",  # a consumer's main loop
        "core/node/backends.py",  # tries to host and to attach by turns, and reopens a failed node with back-off
    },
    "children": {"core/common/processes.py", "management/deploy_steps/commands.py", "jobs/leased.py"},
}
"""The only files that may do each job themselves. The others call the helper in ``core/common/``."""


@cache
def sources() -> dict[str, str]:
    return {str(path.relative_to(ROOT)): path.read_text(encoding="utf-8") for path in ROOT.rglob("*.py")}


@pytest.mark.parametrize("job", RULES)
def test_each_job_is_done_only_in_its_place(job: str) -> None:
    assert {name for name, source in sources().items() if RULES[job](source)} == PLACES[job]


@pytest.mark.parametrize(
    ("job", "source"),
    [
        ("decoding", 'data.decode("UTF-16")'),
        ("decoding", "data.decode(json.detect_encoding(data))"),
        ("dates", 'datetime.strptime(text, "%d.%m.%Y")'),
        ("renaming", "draft.replace(self._path)"),
        ("renaming", "os.replace(draft, path)"),
        ("waiting", "while not done() and monotonic() < deadline:\n    time.sleep(1)"),
        ("children", "subprocess.Popen(command)"),
    ],
)
def test_a_second_copy_is_found(job: str, source: str) -> None:
    assert RULES[job](source)
