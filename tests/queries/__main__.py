"""``python -m tests.queries``: compare random ORM queries with PostgreSQL, and print the failures."""

from __future__ import annotations

import argparse
import sys
import warnings
from collections import Counter
from dataclasses import dataclass

from .databases import running_databases

# isort: split
from .cases import EQUAL_ERROR, FAILURE, REFUSED, Outcome, Runner
from .costs import CostRunner, Meter
from .grammar import BASE, TEMPLATES, Template


@dataclass
class Group:
    """A shrunk failure, and the seeds of the failures that use all of its templates and fail in the same way."""

    templates: set[Template]
    errors: tuple[type, type]
    seeds: list[int]


def _templates(outcome: Outcome) -> set[Template]:
    """Return the templates of a case that are more than a column or a value, preferably those of a feature."""
    used = {each.template for each in outcome.case.tree.walk() if each.children or each is outcome.case.tree}
    return {each for each in used if each.family != BASE} or used


def _errors(outcome: Outcome) -> tuple[type, type]:
    return type(outcome.expected.error), type(outcome.seen.error)


def _group_of(outcome: Outcome, groups: list[Group]) -> Group | None:
    used = {each.template for each in outcome.case.tree.walk()}
    return next((each for each in groups if each.templates <= used and each.errors == _errors(outcome)), None)


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.queries", description=__doc__)
    parser.add_argument("--seeds", type=int, default=50_000, help="how many; default: %(default)s")
    parser.add_argument("--start", type=int, default=0, help="the first seed; default: %(default)s")
    parser.add_argument("--seed", type=int, nargs="+", help="only these seeds, each printed whatever its outcome")
    families = sorted({each.family for each in TEMPLATES})
    parser.add_argument("--only", nargs="+", default=(), choices=families, help="only these families, and the base")
    parser.add_argument("--shrink", type=int, default=20, help="how many failures to shrink; default: %(default)s")
    parser.add_argument("--show", metavar="OUTCOME", help="also print the cases whose outcome contains this text")
    parser.add_argument("--costs", action="store_true", help="compare the work with and without the shortcuts")
    parser.add_argument("--collation", choices=["en_US"], help="this option, and PostgreSQL with that locale")
    options = parser.parse_args()
    warnings.simplefilter("ignore")  # of naive datetimes, and of odd regular expressions
    counts: Counter[str] = Counter()
    reasons: Counter[str] = Counter()
    groups: list[Group] = []
    shrunk = 0
    with (meter := Meter()).counting_calls(), running_databases(options.collation) as databases:
        runner = CostRunner(databases, meter) if options.costs else Runner(databases, options.only)
        for seed in options.seed or range(options.start, options.start + options.seeds):
            outcome = runner.run_seed(seed)
            counts[outcome.kind] += 1
            if outcome.kind == REFUSED:
                reasons[f"refused: {str(outcome.seen.error)[:90]}"] += 1
            elif outcome.kind == EQUAL_ERROR:
                reasons[f"both: {outcome.seen.text}"] += 1
            if options.seed or (options.show and options.show in outcome.kind):
                print(f"seed {seed}, {outcome.kind}: {runner.describe(outcome)}\n", flush=True)
            if outcome.kind != FAILURE:
                continue
            group = _group_of(outcome, groups)
            if group is None and shrunk < options.shrink:
                shrunk += 1
                outcome = runner.shrink(outcome)
                if (group := _group_of(outcome, groups)) is None:
                    groups.append(group := Group(_templates(outcome), _errors(outcome), []))
                    print(f"#{len(groups)}, seed {seed}: {runner.describe(outcome)}\n", flush=True)
            if group is not None:
                group.seeds.append(seed)
    if groups:
        print("failures like", ", ".join(f"#{place}: {len(each.seeds)}" for place, each in enumerate(groups, 1)))
    for reason, count in reasons.most_common(15):
        print(f"{count:6} {reason}")
    print(f"{counts.total()} cases;", "; ".join(f"{kind}: {count}" for kind, count in counts.most_common()))
    return int(FAILURE in counts)


if __name__ == "__main__":
    sys.exit(main())
