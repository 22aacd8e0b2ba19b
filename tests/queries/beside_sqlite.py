"""Random ORM queries in the SQLite setup, beside Django's own backend. A refusal is a failure.

``python -m tests.queries.beside_sqlite --seeds 5000`` runs more of them than the tests do.
"""

from __future__ import annotations

import argparse
import math
import re
import sys
import warnings
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple

from django.core.exceptions import ObjectDoesNotExist
from django.db import DataError
from django.db.utils import ConnectionHandler
from django.test.utils import modify_settings, override_settings

from django_raftsqlite.core.node.registry import close_nodes
from tests.support.scratch import scratch_folder

from .databases import Answer

# isort: split
from .cases import EQUAL, FAILURE, Case, Outcome, Runner
from .differences import differs_only
from .grammar import Tree

FAMILIES = "numbers text conditionals casts times json aggregates windows subqueries orderings joins writes guards"
FAILS_THERE, EXACT, NOT_STORED = "fails on sqlite3", "an exact decimal, time or JSON", "a value that would change"
OTHER_VERSION, OLD_ROWS = "a number that a newer SQLite computes or prints", "a subquery that sees the old rows"

_DEPENDS_ON_VERSION = re.compile(r"(Sum|Avg|Log)\(|(Char|Text)Field\(|update\((name|body|code)=")
_UPDATES_FROM_ROWS = re.compile(r"update\(.*(Subquery|Exists)\(")
_KEEPS_VALUES = re.compile(r"(decimal|date|datetime|time|duration)(\.aggregate)?")
_MIXES_TIMES = re.compile(r"=<date(time)?>|Now\(\)")
_CONVERTS_VALUES = re.compile(
    r"\bdata|JSON|<decimal(\.column|\.input)?>|Cast\(Value\(<(date)?time|F\('price'\) /|Sum\('items__price'\)"
)
_WOULD_CHANGE = re.compile("cannot be stored exactly|numeric field overflow|float NaN")
_FAILS_ON_BOTH = re.compile("user-defined function (?!pg)|constraint failed")
_BEYOND_PYTHON = re.compile("bigint out of range|year must be from|too large to convert to C int|must have magnitude")


class Pair(NamedTuple):
    sqlite3: Any
    here: Any


@contextmanager
def running_pair() -> Iterator[Pair]:
    """Run both databases, which are empty, until the block ends."""
    with ExitStack() as stack:
        stack.enter_context(override_settings(USE_TZ=True, TIME_ZONE="UTC", DEBUG=False, DATABASE_ROUTERS=[]))
        stack.enter_context(modify_settings(INSTALLED_APPS={"append": ["tests.queries"]}))
        folder = stack.enter_context(scratch_folder())
        stack.callback(close_nodes)
        theirs = {"ENGINE": "django.db.backends.sqlite3", "NAME": folder / "plain.sqlite3"}
        ours = {"ENGINE": "django_raftsqlite", "NAME": folder / "db.sqlite3"}
        pair = Pair(*(ConnectionHandler({"default": each})["default"] for each in (theirs, ours)))
        for connection in pair:
            stack.callback(connection.close)
        yield pair


def _is_same(left: Any, right: Any) -> bool:
    """A decimal may show more places. The two versions of SQLite add floats with other last digits."""
    if type(left) is not type(right):
        return {repr(left), repr(right)} == {"0", "-0.0"}  # a newer SQLite keeps this zero in a column of integers
    is_float = type(left) is float or (type(left) is int and abs(left) > 2**63)
    return left == right or (is_float and math.isclose(left, right, rel_tol=1e-13))


def _may_differ(tree: Tree) -> bool:
    """Return whether a case computes with decimals, times or JSON. Their mere columns and constants do not count."""
    for each in tree.walk():
        text = each.template.text
        if each.template.family == "base" and not _MIXES_TIMES.search(text):
            continue
        if _KEEPS_VALUES.fullmatch(each.symbol) or _CONVERTS_VALUES.search(text) or _MIXES_TIMES.search(text):
            return True
    return False


class SQLiteRunner(Runner):
    """Runs the cases whose code works without PostgreSQL."""

    reference = "sqlite3"

    def __init__(self, pair: Any, families: Any = ()) -> None:
        super().__init__(pair, families or FAMILIES.split())

    def _judged(self, case: Case, expected: Answer, seen: Answer) -> Outcome:
        return Outcome(case, _kind(case.tree, expected, seen), expected, seen)


def _kind(tree: Tree, expected: Answer, seen: Answer) -> str:
    if "PostgreSQL" in str(seen.error):
        return FAILURE
    if expected.error:
        return FAILS_THERE
    if _BEYOND_PYTHON.search(str(seen.error)) and "DurationField())" in tree.code:
        return EXACT  # sqlite3 has lost the value, and Python has no such time
    if _FAILS_ON_BOTH.search(str(seen.error)) and _may_differ(tree):
        return EXACT  # an exact value has reached a function or a constraint that sqlite3's value passed by
    if seen.error and not isinstance(seen.error, ObjectDoesNotExist):
        is_refused = isinstance(seen.error, DataError) and _WOULD_CHANGE.search(str(seen.error))
        return NOT_STORED if is_refused and tree.symbol == "any.write" else FAILURE
    if differs_only(expected, seen, _is_same):
        return EQUAL
    if _may_differ(tree):
        return EXACT
    if any(each.symbol in {"float", "decimal"} for each in tree.walk()) and _DEPENDS_ON_VERSION.search(tree.code):
        return OTHER_VERSION
    return OLD_ROWS if tree.symbol == "any.write" and _UPDATES_FROM_ROWS.search(tree.code) else FAILURE


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.queries.beside_sqlite", description=__doc__)
    parser.add_argument("--seeds", type=int, default=5000, help="how many; default: %(default)s")
    parser.add_argument("--start", type=int, default=0, help="the first seed; default: %(default)s")
    parser.add_argument("--only", nargs="+", default=(), choices=FAMILIES.split(), help="only these families")
    parser.add_argument("--show", metavar="OUTCOME", help="also print the cases whose outcome contains this text")
    options = parser.parse_args()
    warnings.simplefilter("ignore")  # of naive datetimes
    counts: Counter[str] = Counter()
    with running_pair() as pair:
        runner = SQLiteRunner(pair, options.only)
        for seed in range(options.start, options.start + options.seeds):
            outcome = runner.run_seed(seed)
            counts[outcome.kind] += 1
            if outcome.kind == FAILURE:
                print(f"seed {seed}: {runner.describe(runner.shrink(outcome))}\n", flush=True)
            elif options.show and options.show in outcome.kind:
                print(f"seed {seed}, {outcome.kind}: {runner.describe(outcome)}\n", flush=True)
    print(f"{counts.total()} cases;", "; ".join(f"{kind}: {count}" for kind, count in counts.most_common()))
    return int(FAILURE in counts)


if __name__ == "__main__":
    sys.exit(main())
