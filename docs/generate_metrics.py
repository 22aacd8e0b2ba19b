"""Writes ``metric-list.md`` from the metrics' help: ``python docs/generate_metrics.py`` (``make docs`` does)."""

from __future__ import annotations

from pathlib import Path

from django_raftsqlite.metrics import FIGURES, UP, UP_HELP

PAGE = Path(__file__).with_name("metric-list.md")

HEAD = """# Metrics

<!-- Written by generate_metrics.py from the metrics themselves. -->

[Monitoring](metrics.md#metrics) says how to scrape these. Each metric has the label `alias`. A metric is missing
if it does not apply, or if its value is not known.

| metric | type | meaning |
|---|---|---|
"""


def page() -> str:
    """Return the text of the page."""
    rows = [f"| `{UP}` | gauge | {UP_HELP} |\n"]
    for figure in FIGURES:
        kind = figure.kind.__name__.removesuffix("MetricFamily").lower()
        labels = "".join(f", by `{label}`" for label in figure.labels)
        rows.append(f"| `{figure.exposed}` | {kind}{labels} | {figure.help} |\n")
    return HEAD + "".join(rows)


if __name__ == "__main__":
    PAGE.write_text(page())
