"""Reads a SELECT, with its CTEs, its unions and VALUES."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from django.db import DataError
from django.db.models import functions
from django.db.models.expressions import Col

from ..expressions.by_value import by_value
from ..expressions.sql import fill, joined
from ..translations import Sql
from . import datatypes, set_functions
from .aggregates import AGGREGATES, Group, Over
from .conversions import converted, converts, resolved, unified
from .datatypes import BIGINT, BOOLEAN, field_of_value, kind_of_field
from .errors import OnlyForSqlite, invalid, only_known, unsupported
from .expressions import constant_value, plain_value, read, read_all, read_condition, sort_term
from .labels import label_of
from .nodes import Row, Written, is_exact_form, is_volatile, kind, value_sql
from .parser import Tree, name_of, nodes_of, outline, words
from .rows import NOTHING, Rows, Select, Shape, aliased, name_at, passed_on
from .scopes import Column, Scope, sql_name, visible_columns
from .sources import Cte, called, read_sources
from .tables import key_of
from .values import Unfit, speller

CLAUSES: Final = frozenset(
    (
        *("withClause", "distinctClause", "targetList", "fromClause", "whereClause", "groupClause", "havingClause"),
        *("windowClause", "valuesLists", "sortClause", "limitOffset", "limitCount", "lockingClause", "larg"),
    )
)
_PARTS: Final = CLAUSES | {"limitOption", "op", "all", "rarg"}
_ENDING: Final = ("withClause", "sortClause", "limitOffset", "limitCount", "lockingClause")


def read_select(tree: Tree, outer: Scope) -> Select:
    """Return the SELECT for the parts of a SelectStmt."""
    only_known(tree, "SELECT", _PARTS)
    scope = outer.inner()
    beginning = read_ctes(tree.get("withClause"), scope)
    if "larg" in tree or "valuesLists" in tree:
        rows = _combined(tree, scope) if "larg" in tree else _values(tree["valuesLists"], scope)
        select = Select.of(rows, scope.reading)
        if not any(each in tree for each in _ENDING):
            return select
        trees: list[Tree | None] = [None] * len(select.columns)
    else:
        select, trees = _simple(tree, scope)
    select = _sorted(select, trees, tree, scope)
    return _locking(_limited(select, tree, scope), tree.get("lockingClause", []), scope).changed(beginning=beginning)


def read_columns(targets: list[Tree], scope: Scope) -> tuple[list[Column], list[Tree | None]]:
    """Return the columns of a SELECT list or of RETURNING, and the tree of each. A column from `*` has None."""
    columns: list[Column] = []
    trees: list[Tree | None] = []
    for target in (each["ResTarget"] for each in targets):
        names = words(target["val"].get("ColumnRef", {}).get("fields", []))
        if names[-1:] == ["*"]:
            found = _all_columns(names, scope)
            columns += found
            trees += [None] * len(found)
        else:
            node = read(target["val"], scope)
            columns.append(Column(label_of(target, field_of_value(node)), node))
            trees.append(target["val"])
    return columns, trees


def _all_columns(names: list[str], scope: Scope) -> list[Column]:
    if len(names) > 1:
        row: Row = scope.column(names)
        return list(map(Column, row.names, row.operands))
    if not scope.relations:
        raise invalid("SELECT * with no tables specified is not valid")
    return visible_columns(scope.relations)


def _simple(tree: Tree, scope: Scope) -> tuple[Select, list[Tree | None]]:
    source = read_sources(tree.get("fromClause", []), scope)
    scope.windows = _windows(tree.get("windowClause", []))
    where = read_condition(tree.get("whereClause"), scope, "WHERE")
    targets, source = _with_set_function(tree, source, scope)
    columns, trees = read_columns(targets, scope)
    keys = [_group_key(each, columns, scope) for each in tree.get("groupClause", [])]
    having = read_condition(tree.get("havingClause"), scope, "HAVING")
    is_total = not keys and (having is not None or any(each.node.contains_aggregate for each in columns))
    select = Select(
        scope.reading,
        columns,
        source,
        where,
        [by_value(resolved(each)) for key in keys for each in (key.operands if isinstance(key, Row) else [key])],
        having,
        is_distinct=tree.get("distinctClause") == [{}],
        has_one_row=is_total or source is None,
    )
    return select, trees


def _windows(trees: list[Tree]) -> dict[str, Tree]:
    windows: dict[str, Tree] = {}
    for window in (each["WindowDef"] for each in trees):
        if "refname" in window and window["refname"] not in windows:
            raise invalid(f'window "{window["refname"]}" does not exist')
        if windows.setdefault(window["name"], window) is not window:
            raise invalid(f'window "{window["name"]}" is already defined')
    return windows


def _with_set_function(tree: Tree, source: Sql | None, scope: Scope) -> tuple[list[Tree], Sql | None]:
    """Move a function that gives rows, such as `unnest()`, from the SELECT list to FROM.

    Return the SELECT list and the new FROM. The call is noted in the scope, so that it is later read as the column of
    the new item.
    """
    targets = tree.get("targetList", [])
    calls = [
        call
        for kind, call in nodes_of(targets, skipping="SubLink")
        if kind == "FuncCall" and name_of(call["funcname"]) in set_functions.FUNCTIONS
    ]
    if not calls:
        return targets, source
    name = name_of(calls[0]["funcname"])
    others = (each for kind, each in nodes_of(targets, skipping="SubLink") if kind == "FuncCall")
    is_grouped_by_it = "groupClause" in tree and _groups_by(calls[0], tree)
    has_aggregate = any("over" in each or name_of(each["funcname"]) in AGGREGATES for each in others)
    counts_rows = has_aggregate or "groupClause" in tree
    if len(calls) > 1 or (counts_rows and not is_grouped_by_it) or (name == "generate_series" and source):
        raise unsupported(f"{name}() at this place of a SELECT list, unlike in FROM,")
    sql, (value, *other_columns) = called(calls[0], scope)
    if len(other_columns) > 1:
        raise unsupported(f"{name}() in a SELECT list, unlike in FROM,")
    scope.set_calls.append((outline(calls[0]), value.node))
    return targets, sql if source is None else joined(", ", [source, sql])


def _groups_by(call: Tree, tree: Tree) -> bool:
    """Return whether GROUP BY names the result column that contains ``call``: by its SQL, position or name."""
    for place, target in enumerate(each["ResTarget"] for each in tree["targetList"]):
        if any(parts is call for _, parts in nodes_of([target["val"]])):
            ways = (
                target["val"],
                {"A_Const": {"ival": {"ival": place + 1}}},
                {"ColumnRef": {"fields": [{"String": {"sval": label_of(target)}}]}},
            )
            return any(outline(each) in map(outline, ways) for each in tree["groupClause"])
    return False


# ---- terms that may name a column of the result


def _at_position(tree: Tree, columns: Sequence[Column], scope: Scope, clause: str) -> int | None:
    """Return the index of the column that a term such as `ORDER BY 2` names, or None if the term is no integer."""
    if "A_Const" in tree:
        number = constant_value(tree["A_Const"])
    elif "ParamRef" in tree:  # psycopg writes it into the text
        number = scope.reading.parameters.value(tree["ParamRef"]["number"] - 1)
    else:
        return None
    if type(number) is not int:
        return None
    if not 1 <= number <= len(columns):
        raise invalid(f"{clause} position {number} is not in select list")
    return number - 1


def _bare_name(tree: Tree) -> str | None:
    names = words(tree.get("ColumnRef", {}).get("fields", []))
    return names[0] if len(names) == 1 else None


def _by_name(name: str | None, columns: Sequence[Column]) -> int | None:
    places = [place for place, each in enumerate(columns) if each.name == name]
    places = places or [place for place, each in enumerate(columns) if name and key_of(each.name) == key_of(name)]
    return places[0] if places else None


def _group_key(tree: Tree, columns: Sequence[Column], scope: Scope) -> Any:
    """Read a term of GROUP BY. If a table and the result both have a column of that name, the table's is meant."""
    place = _at_position(tree, columns, scope, "GROUP BY")
    name = _bare_name(tree)
    if place is None and _by_name(name, columns) is not None and not scope.own_columns(str(name)):
        place = _by_name(name, columns)
    node = read(tree, scope) if place is None else columns[place].node
    if place is not None and is_volatile(node):
        raise unsupported("GROUP BY a random column of the result")
    return node


def _is_same_column(first: Any, second: Any) -> bool:
    if type(first) is Col and type(second) is Col:
        return (first.alias, first.target.column) == (second.alias, second.target.column)
    return first is second


class _Terms:
    """The values that ORDER BY and DISTINCT ON name. ``columns`` has the result's columns, and then any others.

    With ``by_values``, two terms are the same if their parameters have equal values. DISTINCT ON needs that, since
    its terms must be found again in ORDER BY.
    """

    def __init__(self, select: Select, trees: list[Tree | None], scope: Scope, *, by_values: bool) -> None:
        self._selected = select.columns
        self._scope = scope
        self._value_of = scope.reading.parameters.value if by_values else None
        self._trees = [outline(each, self._value_of) for each in trees]
        self.columns = list(select.columns)

    def place_of(self, tree: Tree) -> int:
        """Return a term's index in ``columns``, and add it if it is new. A name means the result's column first."""
        place = _at_position(tree, self._selected, self._scope, "ORDER BY")
        place = _by_name(_bare_name(tree), self._selected) if place is None else place
        if place is not None:
            return place
        if (plain := outline(tree, self._value_of)) in self._trees:
            return self._trees.index(plain)
        node = read(tree, self._scope)
        same = (place for place, each in enumerate(self.columns) if _is_same_column(each.node, node))
        if (place := next(same, None)) is not None:
            return place
        self._trees.append(plain)
        self.columns.append(Column("", node))
        return len(self.columns) - 1


def _sorted(select: Select, trees: list[Tree | None], tree: Tree, scope: Scope) -> Select:
    """Return a SELECT with its ORDER BY and its DISTINCT ON."""
    terms = _Terms(select, trees, scope, by_values=any(tree.get("distinctClause", ())))
    order = [(terms.place_of(each["SortBy"]["node"]), each["SortBy"]) for each in tree.get("sortClause", [])]
    keys = [terms.place_of(each) for each in tree.get("distinctClause", []) if each]
    count = len(select.columns)
    # SQLite would draw a random column again for the order.
    if not keys and not any(place < count and is_volatile(terms.columns[place].node) for place, _ in order):
        return select.changed(order=[sort_term(terms.columns[place].node, sort_by) for place, sort_by in order])
    outer = Select.of(select.changed(columns=terms.columns).rows(), scope.reading)
    if keys:
        outer = _first_of_each_group(outer, keys, order)
        order += [(each, _ASCENDING) for each in keys]
    nodes = outer.nodes
    return outer.changed(columns=outer.columns[:count], order=[sort_term(nodes[place], by) for place, by in order])


_ASCENDING: Final = {"sortby_dir": "SORTBY_DEFAULT", "sortby_nulls": "SORTBY_NULLS_DEFAULT"}


def _first_of_each_group(select: Select, keys: list[int], order: list[tuple[int, Tree]]) -> Select:
    places = [place for place, _ in order]
    leading = next((count for count, place in enumerate(places) if place not in keys), None)
    if leading is not None and not {*keys} <= {*places[:leading]}:
        raise invalid("SELECT DISTINCT ON expressions must match initial ORDER BY expressions")
    nodes = select.nodes
    within_group = [sort_term(nodes[place], by) for place, by in order if place not in keys]
    over = Over([nodes[each] for each in keys], within_group)
    number = Group(over=over).in_window(functions.RowNumber(output_field=BIGINT))
    numbered = Select.of(select.changed(columns=[*select.columns, Column("", number)]).rows(), select.reading)
    return numbered.changed(where=Written("({0} = 1)", BOOLEAN, numbered.nodes[-1]))


# ---- LIMIT and FOR UPDATE


def _limited(select: Select, tree: Tree, scope: Scope) -> Select:
    if tree["limitOption"] == "LIMIT_OPTION_WITH_TIES":
        raise unsupported("FETCH ... WITH TIES")
    if "limitCount" not in tree and "limitOffset" not in tree:
        return select
    if "A_Const" in tree.get("limitCount", ()) and constant_value(tree["limitCount"]["A_Const"]) == -1:
        # LIMIT -1 is SQLite's way to write an offset without a limit.
        raise OnlyForSqlite
    count, offset = (
        _count(tree.get(part), scope, clause, is_literal="lockingClause" in tree)
        for part, clause in (("limitCount", "LIMIT"), ("limitOffset", "OFFSET"))
    )
    limit = fill(" LIMIT {0}" if offset is None else " LIMIT {0} OFFSET {1}", count or ("-1", []), offset or NOTHING)
    return select.changed(limit=limit, has_one_row=select.has_one_row or count in (("0", []), ("1", [])))


def _count(tree: Tree | None, scope: Scope, clause: str, *, is_literal: bool) -> Sql | None:
    """Return the SQL of the number after LIMIT or OFFSET, or None if the clause is missing.

    NULL means no limit, or no offset. With ``is_literal``, a parameter's value is written into the SQL, as the driver
    needs for FOR UPDATE.
    """
    if tree is None:
        return None

    def spell(value: Any, connection: Any) -> int:
        number = speller(BIGINT, is_assigned=False)(value, connection)
        if number is not None and number < 0:
            raise DataError(f"{clause} must not be negative")
        return int(-(clause == "LIMIT") if number is None else number)

    with suppress(Unfit):
        found = plain_value(tree, scope, spell)
        if is_literal and not isinstance(found, int):
            found = spell(scope.reading.parameters.value(found.place), None)
        return (str(found), []) if isinstance(found, int) else ("%s", [found])
    node = read(tree, scope.outer or scope)
    if not converts(kind(node), "float"):
        raise invalid(f"argument of {clause} must be type bigint, not type {datatypes.shown(kind(node))}")
    sql = value_sql(converted(node, BIGINT), scope.reading.compiler)
    return fill(f"ifnull({{0}}, {-(clause == 'LIMIT')})", sql)


def _locking(select: Select, clauses: list[Tree], scope: Scope) -> Select:
    if not clauses:
        return select
    clause = clauses[0]["LockingClause"]
    if len(clauses) > 1 or clause["strength"] not in {"LCS_FORUPDATE", "LCS_FORNOKEYUPDATE"}:
        raise unsupported("FOR SHARE, or more than one FOR UPDATE,")
    is_merged = select.is_distinct or select.group_by or not scope.relations
    if is_merged or any(each.contains_aggregate or each.contains_over_clause for each in select.nodes):
        raise unsupported("FOR UPDATE with DISTINCT, GROUP BY, a union, an aggregate or a window function")
    aliases = []
    for name in (each["RangeVar"]["relname"] for each in clause.get("lockedRels", [])):
        relation = scope.relation(name)
        if relation is None or relation.alias is None:
            raise invalid(f'relation "{name}" in FOR UPDATE clause not found in FROM clause')
        aliases.append(sql_name(relation.alias))
    scope.reading.locks_rows = True
    lock = scope.reading.connection.ops.for_update_sql(
        nowait=clause["waitPolicy"] == "LockWaitError",
        skip_locked=clause["waitPolicy"] == "LockWaitSkip",
        of=aliases,
        no_key=clause["strength"] == "LCS_FORNOKEYUPDATE",
    )
    return select.changed(lock=lock)


# ---- VALUES, unions and CTEs


def _shapes(names: Sequence[str], columns: Sequence[Sequence[Any]], context: str) -> list[Shape]:
    """Return the shapes that several parts have in common. ``columns`` has each column's node in each part."""
    shapes = []
    for name, nodes in zip(names, columns, strict=True):
        both, field = unified(nodes, context)
        is_decimal = kind_of_field(field) == "numeric"
        is_exact = is_decimal and (field.decimal_places is None or any(map(is_exact_form, both)))
        shapes.append(Shape(name, field, is_exact, is_computed=True))
    return shapes


def _in_shapes(nodes: list[Any], shapes: Sequence[Shape], scope: Scope, *, is_compared: bool = False) -> list[Sql]:
    compiler = scope.reading.compiler
    return [
        passed_on(converted(node, shape.field), compiler, is_exact=shape.is_exact, is_compared=is_compared)
        for node, shape in zip(nodes, shapes, strict=True)
    ]


def _values(lists: list[Tree], scope: Scope) -> Rows:
    rows = [read_all(each["List"]["items"], scope) for each in lists]
    if len(set(map(len, rows))) > 1:
        raise invalid("VALUES lists must all be the same length")
    shapes = _shapes(list(map(name_at, range(len(rows[0])))), list(zip(*rows, strict=True)), "VALUES")
    written = [fill("({0})", joined(", ", _in_shapes(each, shapes, scope))) for each in rows]
    names = ", ".join(shape.name for shape in shapes)
    kept = "MATERIALIZED " * any(is_volatile(node) for row in rows for node in row)
    template = f'WITH "the values"({names}) AS {kept}(VALUES {{0}}) SELECT * FROM "the values"'
    return Rows(fill(template, joined(", ", written)), shapes)


def _keyword(tree: Tree) -> str:
    keyword = str(tree["op"].removeprefix("SETOP_"))
    if tree.get("all") and keyword != "UNION":
        raise unsupported(f"{keyword} ALL")
    return "UNION ALL" if tree.get("all") else keyword


def _part(select: Select, shapes: Sequence[Shape], scope: Scope, *, is_compared: bool) -> Sql:
    """Return the SQL of one part of a union. SQLite needs a subquery around a part with ORDER BY, LIMIT or WITH."""
    if len(select.columns) != len(shapes):
        raise invalid("each UNION, INTERSECT or EXCEPT query must have the same number of columns")
    columns = _in_shapes([each.node for each in select.columns], shapes, scope, is_compared=is_compared)
    sql = select.sql(aliased(columns, list(map(name_at, range(len(columns))))))
    has_own_clauses = select.order or select.limit[0] or select.beginning[0]
    return fill("SELECT * FROM ({0})", sql) if has_own_clauses else sql


def _combined(tree: Tree, scope: Scope) -> Rows:
    chain = [tree]  # SQLite combines from the left, so a loop follows `a UNION b UNION c ...`
    while "larg" in (left := chain[-1]["larg"]) and not any(each in left for each in _ENDING):
        chain.append(left)
    chain.reverse()
    keywords = list(map(_keyword, chain))
    trees = [chain[0]["larg"], *(each["rarg"] for each in chain)]
    parts = [read_select(each, scope).for_new_values() for each in trees]
    if len({len(each.columns) for each in parts}) > 1:
        raise invalid(f"each {keywords[0]} query must have the same number of columns")
    columns = [[part.columns[place].node for part in parts] for place in range(len(parts[0].columns))]
    shapes = _shapes([each.name for each in parts[0].columns], columns, keywords[0].removesuffix(" ALL"))
    is_compared = set(keywords) != {"UNION ALL"}
    written = [_part(each, shapes, scope, is_compared=is_compared) for each in parts]
    further = (fill(f" {word} {{0}}", each) for word, each in zip(keywords, written[1:], strict=True))
    sql = joined("", [written[0], *further])
    # The offset keeps SQLite from drawing a random column again for each use.
    return Rows(fill("{0} LIMIT -1 OFFSET 0", sql) if any(each.is_volatile for each in parts) else sql, shapes)


def read_ctes(clause: Tree | None, scope: Scope) -> Sql:
    """Add the queries of a WITH clause to a scope, and return the clause's SQL."""
    if clause is None:
        return NOTHING
    parts = []
    for tree in (each["CommonTableExpr"] for each in clause["ctes"]):
        only_known(tree, "CTE", frozenset(("ctename", "ctequery", "aliascolnames", "ctematerialized", "location")))
        if "SelectStmt" not in tree["ctequery"]:
            raise unsupported("INSERT, UPDATE or DELETE within WITH")
        if tree["ctename"] in scope.ctes:
            raise invalid(f'WITH query name "{tree["ctename"]}" specified more than once')
        # The CTE gets a generated name, which can hide neither a table nor another CTE.
        cte = Cte((sql_name(scope.reading.new_alias(f"with_{tree['ctename']}")), []), ())
        query = tree["ctequery"]["SelectStmt"]
        tables = (each["relname"] for kind, each in nodes_of([query]) if kind == "RangeVar")
        is_recursive = tree["ctename"] in tables and _means_itself(tree["ctename"], clause, scope)
        rows = _recursive(tree, cte, scope) if is_recursive else read_select(query, scope).rows()
        cte.shapes = _with_names(rows.shapes, tree)
        scope.ctes[tree["ctename"]] = cte
        names = ", ".join(map(name_at, range(len(rows.shapes))))
        is_kept = tree["ctematerialized"] == "CTEMaterializeAlways" or any(each.is_volatile for each in rows.shapes)
        parts.append(fill(f"{{0}}({names}) AS {'MATERIALIZED ' * is_kept}({{1}})", cte.source, rows.sql))
    return fill(f"WITH {'RECURSIVE ' * clause.get('recursive', False)}{{0}} ", joined(", ", parts))


def _means_itself(name: str, clause: Tree, scope: Scope) -> bool:
    """Return whether the ``name`` of a CTE, used within that CTE's own query, refers to the CTE itself.

    Without RECURSIVE, PostgreSQL takes it for a table or another CTE. If there is none, raise OnlyForSqlite, since
    only SQLite allows a recursion without that keyword.
    """
    if clause.get("recursive"):
        return True
    if not any(name in each.ctes for each in scope.outwards()) and scope.reading.catalog.table(name) is None:
        raise OnlyForSqlite
    return False


def _with_names(shapes: Sequence[Shape], tree: Tree) -> list[Shape]:
    names = words(tree.get("aliascolnames", []))
    if len(names) > len(shapes):
        raise invalid(f'WITH query "{tree["ctename"]}" has {len(shapes)} columns but {len(names)} are specified')
    return [*(each._replace(name=name) for name, each in zip(names, shapes, strict=False)), *shapes[len(names) :]]


def _recursive(tree: Tree, cte: Cte, scope: Scope) -> Rows:
    query = tree["ctequery"]["SelectStmt"]
    name = tree["ctename"]
    if query["op"] != "SETOP_UNION":
        raise invalid(f'recursive query "{name}" does not have the form first-term UNION [ALL] recursive-term')
    if "sortClause" in query or "limitCount" in query:
        # Only SQLite allows ORDER BY and LIMIT here, to order and to end the recursion.
        raise OnlyForSqlite
    if any(each in query for each in _ENDING):
        raise unsupported("WITH, OFFSET or FOR UPDATE in a recursive query")
    first = read_select(query["larg"], scope).for_new_values()
    first_shapes = _shapes([each.name for each in first.columns], [[each] for each in first.nodes], "UNION")
    shapes = list(map(_for_recursion, first_shapes))
    cte.shapes = _with_names(shapes, tree)
    scope.ctes[name] = cte
    step = read_select(query["rarg"], scope)
    for shape, column in zip(shapes, step.columns, strict=False):
        if not converts(kind(column.node), kind_of_field(shape.field)):
            raise invalid(f'recursive query "{name}" has another type for the column "{shape.name}" in its two terms')
    parts = (_part(each, shapes, scope, is_compared=not query.get("all")) for each in (first, step))
    return Rows(fill(f"{{0}} {_keyword(query)} {{1}}", *parts), shapes)


def _for_recursion(shape: Shape) -> Shape:
    """Return a shape that fits the later rows too, whose decimals may have other places."""
    if kind_of_field(shape.field) != "numeric":
        return shape
    return shape._replace(field=datatypes.NUMERIC, is_exact=True)
