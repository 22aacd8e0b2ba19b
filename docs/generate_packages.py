"""Writes ``packages.md`` from the table of packages: ``python docs/generate_packages.py`` (``make docs`` does)."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

from django_raftsqlite.ops.packages.table import PACKAGES, Fault, Package, Result

PAGE = Path(__file__).with_name("packages.md")

HEAD = """# Other packages

<!-- Written by generate_packages.py from django_raftsqlite/ops/packages/table.py. -->

These {total} packages were tried: {works} work, {need} need a setting, and {cannot} cannot work.
Each did its main job on PostgreSQL and in [the PostgreSQL setup](postgresql.md), with integer and with UUID keys,
and the answers were compared. Those that store keys or SQL were also tried after `raft copy`.
Many that keep state between requests also began their job on one machine, and went on with it on another.

If a package of yours needs a setting or cannot work, `manage.py check` and `migrate` fail, and say what to do.
[`raft assess`](moving.md) tells you before you move.

For a package that is not listed, search its code for `connection.vendor` and `ENGINE`. Neither names PostgreSQL here.
A tool that runs your staff's SQL should get [a read-only alias](settings.md#a-read-only-alias).

| package | version | result | note |
|---|---|---|---|
"""


def _row(package: Package) -> str:
    result = f"[{package.result}](#{package.name})" if package.fault else package.result
    step = f"After `raft copy`, run `manage.py {package.after_copy}`." if package.after_copy else ""
    return f"| {package.name} | {package.version} | {result} | {f'{package.note} {step}'.strip()} |\n"


def _section(package: Package, fault: Fault) -> str:
    setups = "" if fault.in_both_setups else " in the PostgreSQL setup"
    setups += " on a cluster" * fault.only_in_clusters
    lines = f"\n```python\n{fault.lines}\n```\n" if fault.lines else ""
    check = f"The check `{package.check_id}` reports it{setups}."
    return f"\n## {package.name}\n\n{fault.what} {check}\n\n{fault.advice}\n{lines}"


def page() -> str:
    """Return the text of the page."""
    counts = Counter(each.result for each in PACKAGES)
    works, need, cannot = (counts[each] for each in Result)
    head = HEAD.format(total=len(PACKAGES), works=works, need=need, cannot=cannot)
    sections = (_section(each, each.fault) for each in PACKAGES if each.fault)
    return "".join([head, *map(_row, PACKAGES), *sections])


if __name__ == "__main__":
    PAGE.write_text(page())
