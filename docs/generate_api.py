"""Writes ``api.md`` from the docstrings: ``python docs/generate_api.py`` (``make docs`` does).

The script reads the source instead of importing it, so it needs neither settings nor the optional libraries.
"""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from functools import cache
from importlib.util import resolve_name
from itertools import pairwise
from pathlib import Path
from textwrap import dedent

PAGE = Path(__file__).with_name("api.md")
ROOT = Path(__file__).resolve().parents[1]
PACKAGE = "django_raftsqlite"

HEAD = """# Python API

<!-- Written by generate_api.py from the docstrings. -->

All names are in the package `django_raftsqlite`.
"""

SECTIONS = [
    (
        "Transactions and reads",
        "See [transactions](transactions.md) and [reads](reads.md).",
        "retry dbapi.Connection.keep_turn reads session_token middleware.SessionConsistencyMiddleware:unavailable",
    ),
    (
        "Exceptions",
        "These are subclasses of `django.db.OperationalError`. The [list of errors](errors.md) has their texts.",
        "errors.TransactionConflict errors.LeaseTimeout errors.Unavailable() errors.CommitOutcomeUnknown "
        "errors.WriteAborted errors.HostLost errors.LockTimeout errors.LockLost",
    ),
    ("Locks", "See [locks](locks.md).", "locks.lock locks.Held():atomic,check"),
    (
        "Queued writes",
        "See [writes without waiting](batches.md).",
        "later.insert later.update later.flush batches.execute batches.send batches.flush batches.Result()",
    ),
    ("Changes", "See [following changes](changes.md).", "changes.Watch changes.Unwatch changes.follow"),
    ("Keys", "See [keys](keys.md).", "keys.Namespace:* keys.Entry()"),
    (
        "Notices and the channel layer",
        "See [WebSockets and notices](channels.md).",
        "notices.notify notices.anotify notices.listen notices.Listener():wait notices.Notice() "
        "channels.GroupLayer()",
    ),
    (
        "Cache",
        "See [cache](cache.md). Django's own methods are not listed.",
        "cache.GroupCache():* cache.lock.Lock():*",
    ),
    (
        "Uploaded files",
        "See [uploaded files](files.md).",
        "storage.GroupStorage():save storage.serve storage.respond storage.validate_size "
        "storage.FileChanged storage.FileTooLarge storage.NoRoom",
    ),
    (
        "Monitoring and maintenance",
        "See [monitoring](metrics.md) and [migrations](migrations.md#statistics-for-the-query-planner).",
        "node_status views.livez views.readyz views.status views.metrics health_check.RaftNode status.Demands "
        "metrics.Collector() statistics.analyze",
    ),
    (
        "Signals",
        "See [monitoring](metrics.md#signals).",
        "signals signals.leader_changed signals.node_ready signals.member_changed signals.divergence_detected "
        "signals.backup_finished signals.later_failed",
    ),
]
"""The title, the introduction and the names of each section.

``Class()`` hides a constructor that applications do not call. ``Class:a,b`` adds these methods, and ``Class:*`` adds
every public method that has a docstring.
"""

Function = ast.FunctionDef | ast.AsyncFunctionDef


def page() -> str:
    """Return the text of the page."""
    parts = [HEAD]
    for title, introduction, entries in SECTIONS:
        parts.append(f"## {title}\n\n{introduction}\n")
        parts.extend(f"{part}\n" for entry in entries.split() for part in _describe(entry))
    return "\n".join(parts)


def _describe(entry: str) -> Iterator[str]:
    """Yield the paragraphs about one name of SECTIONS."""
    shown, _, methods = entry.partition(":")
    name = shown.removesuffix("()")
    node, docstring = _find(f"{PACKAGE}.{name}")
    if not docstring:
        raise LookupError(f"{PACKAGE}.{name} has no docstring")
    yield f"### {name}"
    if shown == name and (signature := _signature(node)):
        yield f"`{signature}`"
    yield markdown(docstring)
    if methods and isinstance(node, ast.ClassDef):
        documented = {each.name: each for each in node.body if isinstance(each, Function) and ast.get_docstring(each)}
        public = [method for method in documented if not method.startswith("_")]
        twins = [method for method in public if ast.get_docstring(documented[method]) == f"See {method[1:]}()."]
        if twins:
            yield f"It also has the asynchronous {', '.join(f'`{method}`' for method in twins)}."
        for method in [each for each in public if each not in twins] if methods == "*" else methods.split(","):
            yield f"**`{_signature(documented[method])}`**"
            yield markdown(ast.get_docstring(documented[method]) or "")


@cache
def _module(name: str) -> tuple[ast.Module, str] | None:
    """Return a module's syntax tree, and the package to which its imports are relative."""
    path = ROOT.joinpath(*name.split("."))
    for file, package in ((path / "__init__.py", name), (path.with_suffix(".py"), name.rpartition(".")[0])):
        if file.is_file():
            return ast.parse(file.read_text()), package
    return None


def _find(dotted: str) -> tuple[ast.AST, str | None]:
    """Return the definition of a name and its docstring, following imports to the module that defines the name."""
    module, _, name = dotted.rpartition(".")
    if found := _module(module):
        tree, package = found
        for node in reversed(tree.body):  # the last definition follows the overloads
            if isinstance(node, Function | ast.ClassDef) and node.name == name:
                return node, ast.get_docstring(node)
        for node, following in pairwise(tree.body):
            if isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == name:
                return node, ast.get_docstring(ast.Module([following], []))
        for each in ast.walk(tree):
            if isinstance(each, ast.ImportFrom):
                for alias in each.names:
                    if (alias.asname or alias.name) == name:
                        source = resolve_name("." * each.level + (each.module or ""), package)
                        return _find(f"{source}.{alias.name}")
    elif isinstance(owner := _find(module)[0], ast.ClassDef):
        method = {each.name: each for each in owner.body if isinstance(each, Function)}[name]
        return method, ast.get_docstring(method)
    if found := _module(dotted):
        return found[0], ast.get_docstring(found[0])
    raise LookupError(f"{dotted} is not defined")


def _signature(node: ast.AST) -> str | None:
    """Return the call of a function or constructor, without types, or None if there is nothing to call."""
    if isinstance(node, Function):
        if any(ast.unparse(each) == "property" for each in node.decorator_list):
            return node.name
        return f"{'async ' * isinstance(node, ast.AsyncFunctionDef)}{node.name}({_parameters(node)})"
    if not isinstance(node, ast.ClassDef) or node.name.endswith("Middleware"):
        return None
    for each in node.body:
        if isinstance(each, Function) and each.name == "__init__":
            return f"{node.name}({_parameters(each)})"
    if not any("dataclass" in ast.unparse(each) for each in node.decorator_list):
        return None
    fields = [
        ast.unparse(each.target) + (f"={ast.unparse(each.value)}" if each.value else "")
        for each in node.body
        if isinstance(each, ast.AnnAssign)
    ]
    return f"{node.name}({', '.join(fields)})"


def _parameters(function: Function) -> str:
    for each in ast.walk(function.args):
        if isinstance(each, ast.arg):
            each.annotation = None
    return re.sub(r"^self(, /)?(, |$)", "", ast.unparse(function.args))


def markdown(docstring: str) -> str:
    """Convert the reStructuredText that our docstrings use: literals, references, definitions and code."""
    parts = re.split(r"::\n\n((?: {4}.*\n*)+)", docstring)
    for number, part in enumerate(parts):
        if number % 2:
            parts[number] = f":\n\n```python\n{dedent(part).strip()}\n```\n\n"
        else:
            text = re.sub(r":\w+:`~[\w.]*?(\w+)`", r"`\1`", part)
            text = re.sub(r"^(``.*)\n {4}", r"- \1: ", text, flags=re.MULTILINE)
            parts[number] = re.sub(r":\w+:`\.?", "`", text).replace("``", "`")
    return "".join(parts).strip()


if __name__ == "__main__":
    PAGE.write_text(page())
