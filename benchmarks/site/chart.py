"""The site's rates as bar charts in SVG."""

from __future__ import annotations

from collections.abc import Iterator
from html import escape

from .deployments import DQLITE, POSTGRESQL, POSTGRESQL_SETUP, RELEASED, SQLITE_SETUP
from .results import TITLES, Case, Results, rate

MIXES = ("browse", "shop", "cores-12", "order-12")
NAMES = {
    POSTGRESQL: "PostgreSQL server",
    POSTGRESQL_SETUP: "our PostgreSQL setup",
    POSTGRESQL_SETUP + RELEASED: "its previous release",
    SQLITE_SETUP: "our SQLite setup",
    SQLITE_SETUP + RELEASED: "its previous release",
}
COLUMNS, WIDTH, LABELS, NUMBERS, ROW = 2, 400, 165, 50, 20
OURS, PREVIOUS, OTHERS = "#1f6feb", "#a8c7fa", "#8c959f"


def draw(results: Results) -> str:
    """Return a grid with one chart for the median rates of each case."""
    cases = [case for case in results if case.mix in MIXES]
    height = ROW * (3 + max((len(results[case]) for case in cases), default=0))
    rows = -(-len(cases) // COLUMNS)
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {COLUMNS * WIDTH} {rows * height}"'
        f' width="{COLUMNS * WIDTH}" font-family="sans-serif" font-size="13" fill="#1f2328">',
        '<rect width="100%" height="100%" fill="#fff"/>',
    ]
    for number, case in enumerate(cases):
        row, column = divmod(number, COLUMNS)
        rates = {name: rate(rounds) for name, rounds in results[case].items()}
        lines += [f'<g transform="translate({column * WIDTH} {row * height})">', *bars(case, rates), "</g>"]
    return "\n".join([*lines, "</svg>\n"])


def bars(case: Case, rates: dict[str, float]) -> Iterator[str]:
    """Yield the shapes of one chart, which has a scale of its own."""
    yield f'<text x="10" y="{ROW}" font-weight="bold">{escape(TITLES[case.mix])}</text>'
    yield f'<text x="10" y="{2 * ROW - 3}" fill="#555">requests a second, hosts {case.round_trip:g} ms apart</text>'
    scale = (WIDTH - LABELS - NUMBERS) / (max(rates.values()) or 1)
    for row, (name, found) in enumerate(rates.items(), 3):
        y, length = row * ROW, round(found * scale)
        color = OTHERS if name.startswith((POSTGRESQL, DQLITE)) else PREVIOUS if name.endswith(RELEASED) else OURS
        yield f'<text x="{LABELS - 8}" y="{y}" text-anchor="end">{escape(NAMES.get(name, name))}</text>'
        yield f'<rect x="{LABELS}" y="{y - 12}" width="{length}" height="15" fill="{color}"/>'
        yield f'<text x="{LABELS + length + 6}" y="{y}">{found:,.{int(found < 20)}f}</text>'
