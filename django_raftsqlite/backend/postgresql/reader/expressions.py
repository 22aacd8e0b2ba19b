"""Reads the tree of an expression. Each kind of node has one function here, and any other kind is refused."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from typing import Any, Final

from django.db import models
from django.db.models import functions as django_functions
from django.db.models.expressions import Col

from ..expressions import decimals
from ..expressions.rewriting import is_deep
from ..expressions.sql import fill
from ..expressions.types import column_field
from ..guards import in_safe_order, risk_of
from ..translations import Sql
from . import aggregates, comparisons, containers, datatypes, functions, moments, operators, patterns, subqueries
from .aggregates import Frame, Group, Over
from .conversions import (
    assignment,
    cast,
    common_field,
    condition,
    converted,
    equality_key,
    may_become_number,
    resolved,
    unified,
)
from .datatypes import BOOLEAN, TEXT, UNTYPED
from .errors import OnlyForSqlite, invalid, only_known, unsupported
from .nodes import (
    Compiled,
    Exact,
    Months,
    Row,
    Written,
    all_of,
    any_of,
    is_exact_form,
    is_volatile,
    kind,
    like,
    negated,
    value_sql,
)
from .parameters import node_of, value_of
from .parser import Tree, name_of, outline, split, words
from .rows import exists, own_collation
from .scopes import Scope
from .signatures import choose
from .sqlites import is_path, no_function
from .values import Speller, Unfit, literal, speller

_LEVELS_AT_ONCE: Final = 11
"""The most levels of an expression that are compiled together. Each takes a dozen frames of Python's stack."""


def read(tree: Tree, scope: Scope) -> Any:
    """Return the expression for a tree. It may be a literal without a type, a row, or an interval with months."""
    name, parts = split(tree)
    if name not in READERS:
        raise unsupported(f"the syntax {name}")
    node = READERS[name](parts, scope)
    return node if name in {"ColumnRef", "ParamRef", "A_Const"} else _shallow(node, scope)


def read_all(trees: list[Tree], scope: Scope) -> list[Any]:
    return [read(each, scope) for each in trees]


def read_condition(tree: Tree | None, scope: Scope, context: str) -> Any:
    """Return the expression of a clause such as WHERE, or None if the clause is missing."""
    return None if tree is None else condition(read(tree, scope), context)


def _shallow(node: Any, scope: Scope) -> Any:
    """Return a node unchanged, or compile it now if it has become too deep.

    The compiled node has no operands, so the levels above it can be compiled without exhausting Python's stack.
    """
    compiler = scope.reading.compiler
    if compiler is None or not is_deep(node, _LEVELS_AT_ONCE) or isinstance(node, Row | Months):
        return node
    return like(
        node,
        decimals.exact(node, compiler) if is_exact_form(node) else value_sql(node, compiler),
        is_volatile=is_volatile(node),
        contains_aggregate=node.contains_aggregate,
        contains_over_clause=node.contains_over_clause,
        db_collation=own_collation(node, compiler) if kind(node) == "text" else None,
    )


# ---- names and constants


def constant_value(parts: Tree) -> Any:
    """Return the value of an A_Const."""
    if "ival" in parts:
        return parts["ival"].get("ival", 0)
    if "sval" in parts:
        return parts["sval"].get("sval", "")
    if "fval" in parts:
        digits = parts["fval"]["fval"]
        number = Decimal(int(digits, 0) if digits.lstrip("-")[1:2].lower() in {"x", "o", "b"} else digits)
        return int(number) if number.as_tuple().exponent == 0 and "." not in digits else _with_point(number)
    if "bsval" in parts:
        raise unsupported("a string of bits, such as x'1F',")
    return parts["boolval"].get("boolval", False) if "boolval" in parts else None


class _Literal(Decimal):
    """A literal such as `5.` or `5e0`, which has no places and yet is no integer."""


def _with_point(number: Decimal) -> Decimal:
    return _Literal(number) if number.as_tuple().exponent == 0 else number


def _constant(parts: Tree, scope: Scope) -> Any:
    value = constant_value(parts)
    node = node_of(value, scope.reading.connection)
    return converted(node, datatypes.NUMERIC) if type(value) is _Literal else node


def plain_value(tree: Tree, scope: Scope, spell: Speller) -> Any:
    """Return what to bind for a constant or a parameter that a speller takes. Raise Unfit for any other tree."""
    if "ParamRef" in tree:
        return scope.reading.parameters.spelled(tree["ParamRef"]["number"] - 1, spell)
    if "A_Const" in tree:
        return spell(constant_value(tree["A_Const"]), scope.reading.connection)
    raise Unfit


def assigned_sql(tree: Tree, column: Any, scope: Scope, spell: Speller | None = None) -> Sql:
    """Return the SQL of a column's new value. ``spell`` is the column's speller, if the caller has it already."""
    with suppress(Unfit):
        if not may_become_number(column):
            return "%s", [plain_value(tree, scope, spell or speller(column_field(column), is_assigned=True))]
    return value_sql(assignment(read(tree, scope), column), scope.reading.compiler)


# ---- operators


def _operator(parts: Tree, scope: Scope) -> Any:
    if parts["kind"] not in OPERATOR_FORMS:
        raise unsupported("SIMILAR TO" if parts["kind"] == "AEXPR_SIMILAR" else f"the syntax {parts['kind']}")
    return OPERATOR_FORMS[parts["kind"]](name_of(parts["name"]), parts, scope)


def _plain_operator(symbol: str, parts: Tree, scope: Scope) -> Any:
    if "lexpr" not in parts:
        return operators.operate_on_one(symbol, read(parts["rexpr"], scope))
    chain = [parts]  # a loop follows `a + b + c + ...`, which may be longer than Python's stack allows
    while (inner := chain[-1]["lexpr"].get("A_Expr", {})).get("kind") == "AEXPR_OP" and "lexpr" in inner:
        chain.append(inner)
    node = read(chain[-1]["lexpr"], scope)
    for each in reversed(chain):
        symbol = name_of(each["name"])
        node = _shallow(operators.operate(symbol, node, _right_side(symbol, node, each["rexpr"], scope)), scope)
    return node


def _right_side(symbol: str, left: Any, tree: Tree, scope: Scope) -> Any:
    """Read the right operand of ``symbol``.

    As in SQL for SQLite, a boolean may be compared with 1 or 0, and a duration with a parameter that counts
    microseconds.
    """
    if symbol in comparisons.OPERATORS and kind(left) in {"boolean", "duration"}:
        field = datatypes.field_of_value(left)
        is_number = "ParamRef" in tree or (kind(left) == "boolean" and "ival" in tree.get("A_Const", ()))
        try:
            if is_number:
                return Compiled(("%s", [plain_value(tree, scope, speller(field, is_assigned=False))]), field)
        except Unfit:
            pass
    return _operand_beside(left, tree, scope, symbol)


def _operand_beside(left: Any, tree: Tree, scope: Scope, symbol: str) -> Any:
    """Read a right operand. In `timestamp + '1 month'`, the literal without a type is read as an interval."""
    node = read(tree, scope)
    if symbol == "+" and kind(node) == "unknown" and "A_Const" in tree and kind(left) in {"datetime", "timestamp"}:
        text = node.value_now()
        return node if text is None else moments.interval(text)
    return node


def _in_list(symbol: str, parts: Tree, scope: Scope) -> Any:
    value = read(parts["lexpr"], scope)
    items = parts["rexpr"]["List"]["items"]
    parameter = items[0].get("ParamRef") if len(items) == 1 else None
    if parameter and scope.reading.parameters.has_tuple(parameter["number"] - 1):
        found = subqueries.among(value, subqueries.elements(read(items[0], scope), value, scope.reading))
    else:
        found = _among_plain_values(value, items, scope) or comparisons.among(value, read_all(items, scope))
    return found if symbol == "=" else negated(found)


def _among_plain_values(value: Any, items: list[Tree], scope: Scope) -> Any:
    """Return IN for a list of ordinary values, which may be very long. Return None for any other list."""
    is_computed_text = kind(value) == "text" and type(value) is not Col
    if is_computed_text or kind(value) in {"unknown", "other", "row", "months", "json", "array"}:
        return None
    spell = speller(datatypes.field_of_value(value), is_assigned=False)
    try:
        values = [plain_value(each, scope, spell) for each in items]
    except Unfit:
        return None
    placeholders = ", ".join(["%s"] * len(values))
    return Written("({0} IN {1})", BOOLEAN, value, Compiled((f"({placeholders})", values), UNTYPED))


def _with_array(symbol: str, parts: Tree, scope: Scope) -> Any:
    value = read(parts["lexpr"], scope)
    elements = subqueries.elements(read(parts["rexpr"], scope), value, scope.reading)
    value = resolved(value, datatypes.field_of_value(elements.nodes[0]))
    return subqueries.quantified(symbol, value, elements, is_all=parts["kind"] == "AEXPR_OP_ALL")


def _between(symbol: str, parts: Tree, scope: Scope) -> Any:
    found = comparisons.between(read(parts["lexpr"], scope), *read_all(parts["rexpr"]["List"]["items"], scope))
    return negated(found) if symbol.startswith("NOT") else found


def _both(parts: Tree, scope: Scope) -> list[Any]:
    return read_all([parts["lexpr"], parts["rexpr"]], scope)


OPERATOR_FORMS: Final[dict[str, Callable[[str, Tree, Scope], Any]]] = {
    "AEXPR_OP": _plain_operator,
    "AEXPR_IN": _in_list,
    **dict.fromkeys(("AEXPR_OP_ANY", "AEXPR_OP_ALL"), _with_array),
    **dict.fromkeys(("AEXPR_BETWEEN", "AEXPR_NOT_BETWEEN"), _between),
    **dict.fromkeys(("AEXPR_LIKE", "AEXPR_ILIKE"), lambda symbol, *rest: patterns.match(symbol, *_both(*rest))),
    "AEXPR_DISTINCT": lambda _, *rest: negated(comparisons.not_distinct(*_both(*rest))),
    "AEXPR_NOT_DISTINCT": lambda _, *rest: comparisons.not_distinct(*_both(*rest)),
    "AEXPR_NULLIF": lambda _, *rest: functions.null_if(*_both(*rest)),
}


def _logic(parts: Tree, scope: Scope) -> Any:
    word = parts["boolop"].removesuffix("_EXPR")
    conditions = [condition(each, word) for each in read_all(parts["args"], scope)]
    if word == "NOT":
        return negated(conditions[0])
    joined = (all_of if word == "AND" else any_of)(conditions)
    is_in_orms_query = scope.reading.is_embedded and scope.reading.compiler.query.alias_cols
    return in_safe_order(joined) if is_in_orms_query and risk_of(joined).partial else joined


def _boolean_test(parts: Tree, scope: Scope) -> Any:
    test = parts["booltesttype"].replace("_", " ")
    value = condition(read(parts["arg"], scope), test)
    for_sqlite = test.replace("UNKNOWN", "NULL").replace("TRUE", "1").replace("FALSE", "0")
    return Written(f"({{0}} {for_sqlite})", BOOLEAN, value)


def _case(parts: Tree, scope: Scope) -> Any:
    whens = [each["CaseWhen"] for each in parts["args"]]
    tests = [read(each["expr"], scope) for each in whens]
    results = [read(each["result"], scope) for each in whens]
    results, field = unified([*results, read(parts.get("defresult", {"A_Const": {}}), scope)], "CASE")
    if "arg" in parts:
        subject = resolved(read(parts["arg"], scope))
        conditions = [comparisons.compare("=", subject, each) for each in tests]
        if is_volatile(subject):
            return _case_of_random_value(subject, tests, results, field)
    else:
        conditions = [condition(each, "CASE/WHEN") for each in tests]
    branches = (models.When(all_of([test]), then=result) for test, result in zip(conditions, results, strict=False))
    return models.Case(*branches, default=results[-1], output_field=field)


def _case_of_random_value(subject: Any, tests: list[Any], results: list[Any], field: Any) -> Any:
    """Return `CASE subject WHEN ...` for a subject that must be computed only once."""
    common = common_field([subject, *tests], "CASE")
    keys = [equality_key(each, common) for each in (subject, *tests)]
    whens = " ".join(f"WHEN {{{place}}} THEN {{{place + len(tests)}}}" for place in range(1, len(keys)))
    text = f"CASE {{0}} {whens} ELSE {{{2 * len(tests) + 1}}} END"
    if datatypes.kind_of_field(field) != "numeric":
        return Written(text, field, *keys, *results)

    def write(compiler: Any) -> Any:
        parts = [value_sql(each, compiler) for each in keys] + [decimals.exact(each, compiler) for each in results]
        return fill(text, *parts)

    return Exact(write, field, operands=[*keys, *results])


# ---- casts

_INTERVAL_UNITS: Final = {2: "month", 4: "year", 8: "day", 1024: "hour", 2048: "minute", 4096: "second"}
"""The units that may follow an interval's literal, by the parser's code for them."""
CASTS: Final = {**datatypes.NAMED, "varchar": TEXT, "regconfig": TEXT}


def field_of_type(type_name: Tree) -> Any:
    """Return the field for a TypeName, with its length, or its digits and places."""
    name = name_of(type_name["names"])
    if name in datatypes.UNLISTED or (name.startswith("reg") and name not in CASTS):
        raise unsupported(f"a cast to the type {'char' if name == 'bpchar' else name}")
    if name not in CASTS:
        raise invalid(f'type "{name}" does not exist')
    sizes = [constant_value(each.get("A_Const", {})) for each in type_name.get("typmods", ())]
    field = CASTS[name]
    if not all(type(each) is int for each in sizes) or (sizes and name not in {"numeric", "varchar"}):
        raise unsupported(f"this size or precision of the type {name}")
    if sizes and name == "varchar":
        field = models.CharField(max_length=sizes[0])
    elif sizes:
        if not 0 <= [*sizes, 0][1] <= sizes[0] <= 1000:
            raise unsupported("a numeric with more places than digits, or with negative places,")
        field = datatypes.numeric([*sizes, 0][1], sizes[0])
    return datatypes.array_of(field) if "arrayBounds" in type_name else field


def _cast(parts: Tree, scope: Scope) -> Any:
    type_name = parts["typeName"]
    name = name_of(type_name["names"])
    is_array = "arrayBounds" in type_name
    if is_array and "A_ArrayExpr" in parts["arg"]:
        return _array(parts["arg"]["A_ArrayExpr"], scope, field_of_type(type_name))
    node = read(parts["arg"], scope)
    if name == "interval" and not is_array and kind(node) in {"unknown", "months"}:
        return node if kind(node) == "months" else _interval(node, type_name.get("typmods", []))
    return cast(node, field_of_type(type_name))


def _interval(node: Any, sizes: list[Tree]) -> Any:
    text = node.value_now()
    if text is None:
        return converted(node, datatypes.DURATION)
    if not sizes:
        return moments.interval(text)
    unit = _INTERVAL_UNITS.get(constant_value(sizes[0]["A_Const"]))
    if unit is None or len(sizes) > 1 or not text.strip().lstrip("+-").isdecimal():
        raise unsupported("a unit or a precision after an interval, unless that is a whole number,")
    return moments.interval(text, unit)


def _array(parts: Tree, scope: Scope, field: Any = None) -> Any:
    """Return `ARRAY[...]`. A cast around it gives its ``field``, to which each element is cast."""
    trees = parts.get("elements", [])
    if field is None:
        return containers.array(read_all(trees, scope))
    if any("A_ArrayExpr" in each for each in trees):
        return containers.array([_array(each.get("A_ArrayExpr", {}), scope, field) for each in trees], field)
    elements = [cast(each, field.base_field) for each in read_all(trees, scope)]
    return containers.array(elements, common_field(elements, "ARRAY") if elements else field.base_field)


def _subscripts(parts: Tree, scope: Scope) -> Any:
    steps = [each.get("A_Indices") for each in parts["indirection"]]
    if None in steps:
        raise unsupported("a field of a row, as in (value).name,")
    whole = read(parts["arg"], scope)
    if not any(each.get("is_slice") for each in steps):
        return containers.subscripted(whole, read_all([each["uidx"] for each in steps], scope))
    if len(steps) > 1:
        raise unsupported("a slice of several dimensions")
    ends = (read(steps[0][end], scope) if end in steps[0] else None for end in ("lidx", "uidx"))
    return containers.sliced(whole, *ends)


def _collate(parts: Tree, scope: Scope) -> Any:
    node = read(parts["arg"], scope)
    if kind(node) not in {"text", "unknown", "other"}:
        raise invalid(f"collations are not supported by type {datatypes.shown(kind(node))}")
    name = name_of(parts["collname"])
    if not django_functions.Collate.collation_re.match(name.replace(".", "_")):
        raise unsupported(f"the collation {name}")
    collated: Any = django_functions.Collate(converted(node, TEXT), "C")
    collated.collation = name
    return collated


# ---- calls

_OF_TEXT: Final = frozenset(("substr", "substring", "left", "right", "lower", "upper", "length", "btrim", "replace"))
_OF_AGGREGATES: Final = ("agg_order", "agg_filter", "over", "agg_star", "agg_distinct")
_CALL_PARTS: Final = frozenset(("funcname", "args", "agg_within_group", "funcformat", "location", *_OF_AGGREGATES))


def _call(parts: Tree, scope: Scope) -> Any:
    only_known(parts, "call", _CALL_PARTS)
    name = name_of(parts["funcname"])
    reading = scope.reading
    for call, column in scope.set_calls:
        if call == outline(parts):
            return column
    is_projects = parts.get("funcformat") != "COERCE_SQL_SYNTAX" and reading.is_projects(name)
    if name == "make_interval" and not is_projects:
        return _make_interval(parts.get("args", []), scope)
    read_argument = _without_padding if name in _OF_TEXT and not is_projects else read
    nodes = [read_argument(each, scope) for each in parts.get("args", [])]
    if is_projects:
        return aggregates.of_the_project(name, _group(parts, scope), nodes)
    if signatures := aggregates.AGGREGATES.get(name) or aggregates.WINDOW_FUNCTIONS.get(name):
        _check_aggregate(name, parts)
        build, nodes = choose(name, signatures, nodes)
        return build(_group(parts, scope), *nodes)
    return _call_on_one_row(name, nodes, parts, reading.connection)


def _without_padding(tree: Tree, scope: Scope) -> Any:
    """Read an argument of a function on `text`. A cast to `char(n)` loses its trailing spaces there."""
    type_name = tree.get("TypeCast", {}).get("typeName", {"names": []})
    if name_of(type_name["names"]) != "bpchar" or "arrayBounds" in type_name:
        return read(tree, scope)
    varchar = type_name | {"names": [{"String": {"sval": "varchar"}}]}
    return Written("rtrim({0}, ' ')", TEXT, _cast(tree["TypeCast"] | {"typeName": varchar}, scope))


def _call_on_one_row(name: str, nodes: list[Any], parts: Tree, connection: Any) -> Any:
    if name in {"jsonb_set", "json_array_length"} and _has_sqlites_path(nodes):
        raise OnlyForSqlite
    if name == "like_escape":
        return patterns.with_escape(*nodes)
    signatures = functions.FUNCTIONS.get(name) or moments.FUNCTIONS.get(name) or functions.OF_DJANGO.get(name)
    if not signatures and name in CASTS and len(nodes) == 1:  # as in text(id)
        return cast(nodes[0], CASTS[name])
    if not signatures:
        raise no_function(name)
    if any(each in parts for each in _OF_AGGREGATES):
        raise invalid(f"{name} is not an aggregate function")
    build, nodes = choose(name, signatures, nodes)
    return build(connection, *nodes) if name in moments.FUNCTIONS else build(*nodes)


def _has_sqlites_path(nodes: list[Any]) -> bool:
    """Return whether a call's second argument is a path of SQLite's. PostgreSQL's functions take no text there."""
    second = kind(nodes[1]) if len(nodes) > 1 else None
    return second == "text" or (second == "unknown" and is_path(nodes[1].value_now()))


def _check_aggregate(name: str, parts: Tree) -> None:
    if ("agg_within_group" in parts) != (name in aggregates.WITHIN_GROUP):
        raise unsupported(f"{name}() {'with' if 'agg_within_group' in parts else 'without'} WITHIN GROUP")
    if name in aggregates.WINDOW_FUNCTIONS and "over" not in parts:
        raise invalid(f"window function {name} requires an OVER clause")
    if name == "count" and not ("args" in parts or "agg_star" in parts):
        raise invalid("count(*) must be used to call a parameterless aggregate function")
    if "over" in parts and ("agg_distinct" in parts or "agg_order" in parts):
        raise unsupported("DISTINCT or ORDER BY in the call of a window function")


def _make_interval(trees: list[Tree], scope: Scope) -> Any:
    arguments = {}
    for tree, name in zip(trees, moments.INTERVAL_ARGUMENTS, strict=False):
        given = tree.get("NamedArgExpr", {"name": name, "arg": tree})
        arguments[given["name"]] = read(given["arg"], scope)
    if len(arguments) < len(trees) or not arguments.keys() <= {*moments.INTERVAL_ARGUMENTS}:
        raise invalid("function make_interval() does not exist with these arguments")
    return moments.make_interval(arguments)


def _group(parts: Tree, scope: Scope) -> Group:
    return Group(
        "agg_distinct" in parts,
        _terms(parts.get("agg_order", []), scope),
        read_condition(parts.get("agg_filter"), scope, "FILTER"),
        _over(parts["over"], scope) if "over" in parts else None,
    )


def sort_term(node: Any, sort_by: Tree) -> Any:
    """Return Django's term of an order, for a node and the SortBy that it stands in."""
    if sort_by["sortby_dir"] == "SORTBY_USING":
        raise unsupported("ORDER BY ... USING")
    nulls = sort_by["sortby_nulls"].removeprefix("SORTBY_").lower()
    placed = {} if nulls == "nulls_default" else {nulls: True}
    value = node.length(360) if kind(node) == "months" else resolved(node)
    return models.OrderBy(value, descending=sort_by["sortby_dir"] == "SORTBY_DESC", **placed)


def _terms(trees: list[Tree], scope: Scope) -> list[Any]:
    return [sort_term(read(each["SortBy"]["node"], scope), each["SortBy"]) for each in trees]


def _over(window: Tree, scope: Scope, *, is_definition: bool = False) -> Over:
    base = window.get("refname") or (None if is_definition else window.get("name"))
    if base is not None and base not in scope.windows:
        raise invalid(f'window "{base}" does not exist')
    inherited = Over() if base is None else _over(scope.windows[base], scope, is_definition=True)
    partition = [resolved(each) for each in read_all(window.get("partitionClause", []), scope)]
    order = _terms(window.get("orderClause", []), scope) or inherited.order
    frame = _frame(window, order, scope) if window["frameOptions"] & _HAS_FRAME else inherited.frame
    return Over(partition or inherited.partition, order, frame)


_HAS_FRAME: Final = 0x1
_MODES: Final = {0x2: "RANGE", 0x4: "ROWS", 0x8: "GROUPS"}
_STARTS: Final = {0x20: "UNBOUNDED PRECEDING", 0x200: "CURRENT ROW", 0x800: "{} PRECEDING", 0x2000: "{} FOLLOWING"}
_ENDS: Final = {0x100: "UNBOUNDED FOLLOWING", 0x400: "CURRENT ROW", 0x1000: "{} PRECEDING", 0x4000: "{} FOLLOWING"}
_EXCLUSIONS: Final = {0x8000: " EXCLUDE CURRENT ROW", 0x10000: " EXCLUDE GROUP", 0x20000: " EXCLUDE TIES"}
"""The bits of a window's ``frameOptions``, with their SQL."""


def _frame(window: Tree, order: Any, scope: Scope) -> Frame:
    mode, start, end, exclusion = (
        next((sql for bit, sql in bits.items() if window["frameOptions"] & bit), "")
        for bits in (_MODES, _STARTS, _ENDS, _EXCLUSIONS)
    )
    offsets = [read(window[each], scope) if each in window else None for each in ("startOffset", "endOffset")]
    is_by_value = mode == "RANGE" and offsets != [None, None]
    if is_by_value and not (len(order) == 1 and kind(order[0].expression) in {"integer", "float"}):
        raise unsupported("RANGE with an offset, unless the order is one integer or float,")
    first, last = ("" if each is None else _offset(each) for each in offsets)
    sql = f"{mode} BETWEEN {start.format(first)} AND {end.format(last)}{exclusion}"
    return Frame((sql, []), UNTYPED, start=int(start.endswith("FOLLOWING")), is_predictable=True)


def _offset(node: Any) -> str:
    value = value_of(node, "the offset of a frame")
    if not isinstance(value, int | float | Decimal) or value < 0:
        raise unsupported("an offset of a frame that is no number from 0 up")
    return literal(value if isinstance(value, int) else float(value))


def _clock(parts: Tree, _scope: Scope) -> Any:
    if parts["op"] not in moments.CLOCKS:
        keyword = parts["op"].removeprefix("SVFOP_")
        raise unsupported(f"{keyword.removesuffix('_N')} with a precision" if keyword.endswith("_N") else keyword)
    return cast(moments.now(), moments.CLOCKS[parts["op"]])


# ---- subqueries


def _subquery(parts: Tree, scope: Scope) -> Any:
    link = parts["subLinkType"]
    select = scope.reading.read_select(parts["subselect"]["SelectStmt"], scope)
    if link == "EXISTS_SUBLINK":
        return exists(select)
    if link == "ARRAY_SUBLINK":
        return subqueries.array_of(select)
    if link == "EXPR_SUBLINK":
        if len(select.columns) == 1:
            return select.scalar()
        if select.is_volatile:
            raise unsupported("a random subquery of several columns as a row")
        return Row([select.scalar(place) for place in range(len(select.columns))])
    symbol = name_of(parts["operName"]) if "operName" in parts else "="
    return subqueries.quantified(symbol, read(parts["testexpr"], scope), select, is_all=link == "ALL_SUBLINK")


def _extreme(parts: Tree, scope: Scope) -> Any:
    function = django_functions.Greatest if parts["op"] == "IS_GREATEST" else django_functions.Least
    return functions.chosen(function, read_all(parts["args"], scope))


READERS: Final[dict[str, Callable[[Tree, Scope], Any]]] = {
    "ColumnRef": lambda parts, scope: scope.column(words(parts["fields"])),
    "ParamRef": lambda parts, scope: scope.reading.parameters.node(parts["number"] - 1),
    "A_Const": _constant,
    "A_Expr": _operator,
    "BoolExpr": _logic,
    "NullTest": lambda parts, scope: comparisons.is_null(
        read(parts["arg"], scope), is_negated=parts["nulltesttype"] == "IS_NOT_NULL"
    ),
    "BooleanTest": _boolean_test,
    "CaseExpr": _case,
    "CoalesceExpr": lambda parts, scope: functions.chosen(django_functions.Coalesce, read_all(parts["args"], scope)),
    "MinMaxExpr": _extreme,
    "TypeCast": _cast,
    "A_ArrayExpr": _array,
    "A_Indirection": _subscripts,
    "RowExpr": lambda parts, scope: Row(read_all(parts.get("args", []), scope)),
    "CollateClause": _collate,
    "FuncCall": _call,
    "SQLValueFunction": _clock,
    "SubLink": _subquery,
}
