"""The dependency graph of operations, and the search for short cycles in that graph."""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING

from .record import Anomaly, Operation

if TYPE_CHECKING:
    from networkx import DiGraph

Kind = str
"""The kind of an edge: ``ww``, ``wr`` or ``rw`` as in Adya's thesis, or ``rt`` for order in real time.

An ``rt`` edge means that one operation ended before the other began.
"""

SEARCHES: tuple[frozenset[Kind], ...] = (
    frozenset({"ww"}),
    frozenset({"ww", "wr"}),
    frozenset({"ww", "wr", "rw"}),
    frozenset({"ww", "wr", "rw", "rt"}),
)
"""The edge kinds of each search, ordered by severity, so that a cycle is named after the most severe anomaly."""

MAX_STARTS = 300  # limits the search in a huge component, where a short cycle is as useful as the shortest


class Dependencies:
    """A graph of dependencies between operations. Each edge stores one reason for each kind of dependency."""

    def __init__(self, kinds: Collection[Kind]) -> None:
        self._kinds = frozenset(kinds)
        self._operations: dict[str, Operation] = {}
        self._edges: dict[tuple[str, str], dict[Kind, str]] = {}

    def add(self, before: Operation, after: Operation, kind: Kind, reason: str) -> None:
        """Record that ``before`` must take effect before ``after``."""
        if kind not in self._kinds or before.name == after.name:
            return
        for operation in (before, after):
            self._operations[operation.name] = operation
        self._edges.setdefault((before.name, after.name), {}).setdefault(kind, reason)

    def __iter__(self) -> Iterator[tuple[str, str, Kind]]:
        for (before, after), reasons in self._edges.items():
            for kind in reasons:
                yield before, after, kind

    def anomalies(self) -> list[Anomaly]:
        """Return one cycle, as an anomaly, for each strongly connected component of several operations."""
        import networkx as nx  # not above: every node process imports this module, and would take a second longer

        found: list[Anomaly] = []
        told: set[str] = set()
        for kinds in SEARCHES:
            edges = [pair for pair, reasons in self._edges.items() if kinds & reasons.keys()]
            graph = nx.DiGraph(edges)
            for knot in nx.strongly_connected_components(graph):
                if len(knot) > 1 and not told & knot:
                    told |= knot
                    found.append(self._told(_shortest_cycle(graph.subgraph(knot)), kinds))
        return found

    def _told(self, cycle: list[str], kinds: frozenset[Kind]) -> Anomaly:
        lines = []
        used = []
        for before, after in zip(cycle, [*cycle[1:], cycle[0]], strict=True):
            reasons = self._edges[before, after]
            kind = next(kind for kind in ("ww", "wr", "rw", "rt") if kind in kinds & reasons.keys())
            used.append(kind)
            lines.append(f"  {before} before {after} ({kind}: {reasons[kind]})")
        text = "these cannot be put in an order:\n" + "\n".join(lines)
        return Anomaly(_name(used), text, tuple(self._operations[name] for name in cycle))


def _name(kinds: list[Kind]) -> str:
    if "rt" in kinds:
        return "stale" if "rw" in kinds else "out of time"
    if "rw" in kinds:
        return "G-single (lost update or read skew)" if kinds.count("rw") == 1 else "G2 (write skew)"
    return "G1c (circular information flow)" if "wr" in kinds else "G0 (write cycle)"


def _shortest_cycle(graph: DiGraph) -> list[str]:
    import networkx as nx

    best: list[str] | None = None
    for start in itertools.islice(graph, MAX_STARTS):
        # The graph is strongly connected, so a path leads from each successor back to the start.
        back = nx.single_target_shortest_path(graph, start)
        for successor in graph.successors(start):
            if best is None or len(back[successor]) < len(best):
                best = back[successor]
        if best is not None and len(best) == 2:
            break
    assert best is not None
    return [best[-1], *best[:-1]]
