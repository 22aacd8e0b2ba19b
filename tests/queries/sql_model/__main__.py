"""``python -m tests.queries.sql_model``: compare random SQL and own expressions with PostgreSQL."""

from __future__ import annotations

import argparse
import sys
import traceback
from collections import Counter, defaultdict

from .cases import KINDS, draw
from .runner import DIFFERENT, EQUAL_ERROR, EXCUSED, INVALID, REFUSED, Outcome, Runner
from .tables import filled_databases


def _options() -> argparse.Namespace:
    parser = argparse.ArgumentParser("python -m tests.queries.sql_model", description=__doc__)
    parser.add_argument("--seeds", type=int, default=5000, help="how many; default: %(default)s")
    parser.add_argument("--start", type=int, default=0, help="the first seed; default: %(default)s")
    parser.add_argument("--seed", type=int, nargs="+", help="only these seeds, each printed whatever its outcome")
    parser.add_argument("--only", nargs="+", default=(), choices=KINDS, help="draw only these; a seed depends on it")
    parser.add_argument("--collation", choices=["en_US"], help="this option, and PostgreSQL with that locale")
    parser.add_argument("--shrink", type=int, default=200, help="how many cases to shrink; default: %(default)s")
    parser.add_argument("--limit", type=int, default=40, help="how many cases and reasons to print; default: 40")
    verdicts = [DIFFERENT, REFUSED, EXCUSED, INVALID, EQUAL_ERROR]
    parser.add_argument("--show", default=DIFFERENT, choices=verdicts, help="print these; default: %(default)s")
    return parser.parse_args()


def _print_cases(runner: Runner, outcomes: dict[int, Outcome], options: argparse.Namespace) -> None:
    """Print the shortest cases, and only one of those that shrink to the same templates."""
    groups: dict[object, list[tuple[int, Outcome]]] = defaultdict(list)
    for place, (seed, found) in enumerate(sorted(outcomes.items(), key=lambda each: len(each[1].case.code))):
        outcome = runner.shrink(found) if place < options.shrink else found
        trees = outcome.case.tree.walk()
        templates = frozenset(each.template for each in trees if each.children and each.symbol != "case.expression")
        groups[templates, outcome.symptom].append((seed, outcome))
    for (seed, outcome), *others in sorted(groups.values(), key=lambda each: len(each[0][1].case.code))[
        : options.limit
    ]:
        print(f"seed {seed}{f' and {len(others)} more' if others else ''}: {outcome}")


def _print_counts(outcomes: dict[int, Outcome], limit: int) -> None:
    reasons: dict[str, list[int]] = defaultdict(list)
    for seed, outcome in outcomes.items():
        if outcome.reason:
            reasons[f"{outcome.verdict}: {outcome.reason[:130]}"].append(seed)
    for reason, seeds in sorted(reasons.items(), key=lambda each: -len(each[1]))[:limit]:
        print(f"{len(seeds):6} {reason} (seed {seeds[0]})")
    if failed := Counter(each.case.kind for each in outcomes.values() if each.verdict == DIFFERENT):
        print("different by kind:", ", ".join(f"{kind} {count}" for kind, count in failed.most_common()))
    counts = Counter(each.verdict for each in outcomes.values())
    print(f"{counts.total()} cases;", "; ".join(f"{verdict}: {count}" for verdict, count in counts.most_common()))


def main() -> int:
    options = _options()
    outcomes = {}
    with filled_databases(options.collation) as databases:
        runner = Runner(databases)
        for seed in options.seed or range(options.start, options.start + options.seeds):
            outcome = outcomes[seed] = runner.run(draw(seed, options.only))
            if options.seed:
                print(f"seed {seed}, {outcome.verdict}: {outcome}", flush=True)
                if outcome.verdict == DIFFERENT and isinstance(outcome.seen, Exception):
                    traceback.print_exception(outcome.seen, limit=-8, file=sys.stdout)
        _print_cases(runner, {seed: each for seed, each in outcomes.items() if each.verdict == options.show}, options)
    _print_counts(outcomes, options.limit)
    return int(any(each.verdict in {DIFFERENT, INVALID} for each in outcomes.values()))


if __name__ == "__main__":
    sys.exit(main())
