"""No code takes a mutex in a way that a signal or a fork can leave it locked. See
``core/common/interruptions.py``.
"""

import ast
from pathlib import Path

import pytest

import django_raftsqlite

ROOT = Path(django_raftsqlite.__file__).parent
UNSAFE = {
    *(f"threading.{name}" for name in ("Barrier", "BoundedSemaphore", "Condition", "Event", "Semaphore")),
    *("concurrent.futures.Future", "concurrent.futures.wait", "queue.Queue", "functools.cached_property"),
}
MUTEX_NAMES = ("mutex", "lock", "opening", "turns", "changed", "working", "head")
EXEMPT = {
    "core/common/interruptions.py": "it has the safe ways",
    "core/common/properties.py": "it has the safe way",
    "management/": "a command that is interrupted ends",
}
EXEMPT_FUNCTIONS = {
    "core/driver/transaction.py _yield_if_idle": "the watcher's thread",
    "core/driver/reading.py free_snapshots": "the thread that watches snapshots",
    "core/node/apply/applier.py _wait": "the apply thread",
    "core/node/apply/applier.py wake": "the loop thread",
    "core/node/apply/speculation.py _mutex_in_time": "on_interruption() releases it",
    "core/node/apply/speculation.py _preempting": "on_interruption() releases it",
    "core/node/apply/speculation.py reserve": "the loop thread",
    "core/node/backends.py _host_or_attach": "a FolderLock",
    "core/node/cluster/lease.py next_to_yield": "the watcher's thread",
    "core/node/start/recovery.py _stopped": "a FolderLock",
    "core/sqlite/forking.py _before": "the hook after the fork releases it",
    "core/node/threads.py __init__": "a Signal is no mutex",
    "core/node/threads.py wait": "a Signal is no mutex",
}


def faults(source):
    """Yield the function and the text of each unsafe use."""
    tree = ast.parse(source)
    imported = {
        alias.asname or alias.name: f"{node.module}.{alias.name}"
        for node in ast.walk(tree)
        if isinstance(node, ast.ImportFrom)
        for alias in node.names
    }

    def visit(node, function, released):
        for used in [node.func] if isinstance(node, ast.Call) else getattr(node, "decorator_list", []):
            name = ast.unparse(used)
            first, dot, rest = name.partition(".")
            if (
                imported.get(first, first) + dot + rest in UNSAFE
                or name.endswith(tuple(f"{each}.acquire" for each in MUTEX_NAMES))
                or (name.endswith(".acquire") and "wake" not in name and waits_like_a_mutex(node))
                or (name == "try_acquire" and f"{ast.unparse(node.args[0])}.release()" not in released)
            ):
                yield function, name
        if isinstance(node, ast.Try):
            released += "".join(map(ast.unparse, node.finalbody))
        for child in ast.iter_child_nodes(node):
            yield from visit(child, node.name if isinstance(node, ast.FunctionDef) else function, released)

    yield from visit(tree, "", "")


def waits_like_a_mutex(call):
    return any(each.arg in {"blocking", "timeout"} for each in call.keywords)


@pytest.mark.slow
def test_code_on_a_callers_thread_takes_mutexes_only_in_the_safe_ways():
    sources = {str(path.relative_to(ROOT)): path.read_text() for path in ROOT.rglob("*.py")}
    found = [
        (f"{file} {function}", text)
        for file, source in sources.items()
        if not file.startswith(tuple(EXEMPT))
        and any(word in source for word in ("acquire", "threading", "futures", "Queue", "cached_"))
        for function, text in faults(source)
    ]
    assert [each for each in found if each[0] not in EXEMPT_FUNCTIONS] == []


@pytest.mark.parametrize(
    ("source", "is_safe"),
    [
        ("self._mutex.acquire()", False),
        ("guard.acquire(timeout=1)", False),
        ("done = threading.Event()", False),
        ("from concurrent.futures import Future\nFuture()", False),
        ("from functools import cached_property\n@cached_property\ndef value(self): ...", False),
        ("try_acquire(guard, 1, taken)\ntry: work()\nfinally: guard.release()", False),
        ("try: try_acquire(guard, 1, taken)\nfinally: guard.release()", True),
        ("with self._mutex: pool.acquire()", True),
    ],
)
def test_the_rule_tells_safe_code_from_unsafe(source, is_safe):
    assert (not list(faults(source))) == is_safe
