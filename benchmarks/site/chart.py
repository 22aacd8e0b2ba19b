"""The shop's rates as a bar chart in SVG."""

from __future__ import annotations

from html import escape

from .deployments import DQLITE, POSTGRESQL
from .results import Results, rate

MIXES = ("browse", "shop", "rush")
WIDTH, LABELS, NUMBERS, ROW = 560, 170, 50, 20
OURS, OTHERS = "#1f6feb", "#8c959f"


def draw(results: Results) -> str:
    """Return a group of bars for the median rates of each case, all on one scale."""
    rates = {
        case: {name: rate(rounds) for name, rounds in results[case].items()} for case in results if case.mix in MIXES
    }
    most = max((each for by_name in rates.values() for each in by_name.values()), default=1.0)
    shapes, y = [], 4
    for case, by_name in rates.items():
        y += ROW + 6
        shapes.append(f'<text x="10" y="{y}" font-weight="bold">Requests per second: {escape(str(case))}</text>')
        for name, found in by_name.items():
            y += ROW
            ours, length = not name.startswith((POSTGRESQL, DQLITE)), round(found / most * (WIDTH - LABELS - NUMBERS))
            shapes += [
                f'<text x="{LABELS - 8}" y="{y}" text-anchor="end">{"Raft: " * ours}{escape(name)}</text>',
                f'<rect x="{LABELS}" y="{y - 12}" width="{length}" height="15" fill="{OURS if ours else OTHERS}"/>',
                f'<text x="{LABELS + length + 6}" y="{y}">{found:,.0f}</text>',
            ]
    return "\n".join(
        [
            f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {y + 14}" width="{WIDTH}"'
            ' font-family="sans-serif" font-size="13" fill="#1f2328">',
            '<rect width="100%" height="100%" fill="#fff"/>',
            *shapes,
            "</svg>\n",
        ]
    )
