"""Finds the result columns whose JSON values DISTINCT or a union compares. SQLite would compare their texts."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from .functions import STATISTICS
from .outline import COMPOUNDS, Node, at, descendants, is_query, is_star, selected
from .scopes import Operand, Scope, kind_of

_BY_VALUE: Final = " COLLATE pg1_json"
"""Makes 1 equal to 1.0, and leaves a result's text as it is."""
_AGGREGATES: Final = STATISTICS | {"count", "max", "min", "string_agg", "sum"}


def merged_json(nodes: list[Node], scope: Scope) -> Iterator[tuple[Node, bool]]:
    """Yield those columns among a scope's nodes, each with whether it has an alias."""
    is_compound = any(
        node.word in COMPOUNDS and at(nodes, place + 1).word != "all" for place, node in enumerate(nodes)
    )
    for place, node in enumerate(nodes):
        if node.word != "select" or not (is_compound or at(nodes, place + 1).word == "distinct"):
            continue
        row = scope.results(nodes[place:])[0]
        has_key = _has_key_of_json(row, node, scope)
        bare = {column[0] for column in selected(nodes[place:]) if len(column) == 1}
        for column, _ in row:
            # In a union, another table may have the same key. But a refusal of its `*` would stop what is right.
            if is_json(column, scope) and not (has_key and (column.is_implied or not is_compound)):
                yield column, column not in bare


def end_for_groups(nodes: list[Node], scope: Scope) -> int | None:
    """Return where a GROUP BY can follow a lone SELECT DISTINCT of plain columns, and None for any other query.

    A group costs one call of Python for each row, while the collation parses both texts of each comparison.
    """
    words = [each.word for each in nodes]
    columns = selected(nodes)
    if words[:2] != ["select", "distinct"] or {"group", "having", ";", *COMPOUNDS}.intersection(words[:-1]):
        return None
    may_aggregate = any(each.kind == "call" for column in columns for part in column for each in descendants(part))
    is_computed = any(is_json(each, scope) and not scope.is_column(each) for each, _ in scope.results(nodes)[0])
    if may_aggregate or is_computed or any(map(is_star, columns)):
        return None
    after = next((place for place, word in enumerate(words) if word in {"order", "limit", ";"}), len(nodes))
    return nodes[after - 1].end


def is_json(node: Node, scope: Scope) -> bool:
    """Return whether an operand's values are JSON."""
    return scope.kinds(node) == {"json"}


def is_loose_json(node: Node, scope: Scope) -> bool:
    """Return whether an operand can be JSON from a table without a model, whose rows may have any spelling."""
    return any(kind_of(each) == "json" and not hasattr(each, "model") for each in scope.fields(node))


def equality_key(node: Node, scope: Scope) -> str:
    """Return the template that gives one text for all equal JSON values of an operand."""
    return "pg1_json_value(pg1_json({}))" if is_loose_json(node, scope) else "pg1_json_value({})"


def by_value(node: Node, scope: Scope) -> str:
    """Return the template that gives an operand's JSON with the collation, which needs the ORM's order of keys."""
    return ("pg1_json({})" if is_loose_json(node, scope) else "({})") + _BY_VALUE


def needs_its_query(node: Node) -> bool:
    """Return whether an operand has an aggregate or a window, which would see other rows within a subquery."""
    if node.kind == "call" and (len(node.parts) > 1 or node.text in _AGGREGATES):
        return True
    return not is_query(node) and any(map(needs_its_query, node.parts))


def _has_key_of_json(row: list[Operand], select: Node, scope: Scope) -> bool:
    """Return whether a row has the primary key of each table whose JSON it has, so that equal rows are the same."""
    names = [each for each, _ in row if scope.is_column(each)]
    keyed = {_table(each, select, scope) for each in names if any(field.primary_key for field in scope.fields(each))}
    return all(each in names and _table(each, select, scope) in keyed for each, _ in row if is_json(each, scope))


def _table(column: Node, select: Node, scope: Scope) -> str:
    """Return the name under which a SELECT knows a column's table."""
    return column.qualifier or next((each.name for each in scope.in_reach(select) if column.text in each.names), "")
