"""The rules for raw SQL: what gets the ORM's spelling, and what is refused because SQLite would compute otherwise."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import pairwise
from typing import Any, Final
from uuid import UUID

from ...functions.collation import EN_US
from ...raw_refusal import refused
from ..expressions.types import column_field
from .outline import COMPOUNDS, NOTHING, Node, at, items, outline, selected
from .scopes import WHOLE, Columns, Operand, Scope, Tables, cast_target, has_outer_join, is_query, kind_of
from .values import NO_USE, Use, stored_by

_STORED_OTHERWISE: Final = {
    "numeric": "a decimal, which SQLite computes as a float or an integer",
    **{kind: f"a {kind}, which is text here" for kind in ("date", "datetime", "time")},
    "json": "JSON, which is text here",
    "array": "an array, which is text here",
    "inet": "an IP address, which is text here",
    "uuid": "a UUID, which has no hyphens here",
    "boolean": "a boolean, which is a number here",
    "duration": "a duration, which is a number here",
    "float": "a float, which SQLite rounds and prints in another way",
}
_NO_ARITHMETIC: Final = frozenset(("numeric", "date", "datetime", "time", "json", "array", "inet"))
_NO_TEXT: Final = frozenset(_STORED_OTHERWISE) - {"date"}
_NO_ORDER: Final = frozenset(("json", "array", "inet"))
_REFUSED_ARGUMENTS: Final = {
    **dict.fromkeys(("sum", "avg", "round", "trunc", "mod", "power", "pow", "sqrt"), _NO_ARITHMETIC),
    **dict.fromkeys(("concat", "concat_ws", "format"), _NO_TEXT),
    **dict.fromkeys(("min", "max"), _NO_ORDER),
}
_CASTS: Final = {
    **dict.fromkeys(("text", "varchar"), _NO_TEXT),
    **dict.fromkeys(("int", "integer", "bigint", "smallint"), _NO_ARITHMETIC | {"float"}),
    **dict.fromkeys(("real", "float", "double"), _NO_ARITHMETIC - {"numeric"}),
    "blob": frozenset(),
}
"""The types to which SQLite casts as PostgreSQL does, each with the kinds from which it does not."""
_PARSED: Final = {
    **{name: name for name in ("integer", "bigint", "smallint")},
    **dict.fromkeys(("real", "float", "double"), "float"),
    "int": "integer",
}
"""The types for which SQLite takes any text, each with its name for `pg1_parse`."""
_CONVERTED: Final = frozenset(
    (("float", "numeric"), ("float", "integer"), ("numeric", "integer"), ("date", "datetime"), ("datetime", "date"))
) | {("datetime", "time")}
_NUMBERS: Final = frozenset(("integer", "float", "numeric"))
_CLASSES: Final[dict[str, tuple[type, ...]]] = {
    "numeric": (Decimal, date, time),
    "uuid": (UUID,),
    "boolean": (bool,),
    "duration": (timedelta,),
    "float": (float,),
}
"""The classes that a parameter may not have where a kind is refused."""
_EQUALITIES: Final = frozenset(("=", "==", "<>", "!=", "is", "in"))
_ORDERS: Final = frozenset(("<", "<=", ">", ">=", "between"))
_AFTER_ORDER: Final = ("having", "limit", "offset", "for", ";", *COMPOUNDS)
_BEFORE_NAMES: Final = frozenset(
    ("add", "column", "constraint", "drop", "index", "references", "rename", "to", "view")
)
_CONSTANT: Final = frozenset(("parameter", "string", "number"))
_DATE_BESIDE_DATETIME: Final = "a comparison of a date with a datetime, which are texts here"
_MATHEMATICS: Final = frozenset(("round", "trunc", "floor", "ceil", "ceiling", "sign", "mod", "power", "pow"))
_FRAMES: Final = frozenset(("rows", "range", "groups"))
_DIVISOR: Final = "nullif(ifnull(nullif(ifnull({}, ''), 0), pg1_float(1, '/', 0)), '')"
"""A divisor that raises DataError if it is zero. It stands only once, since it may have parameters."""
_OURS: Final = re.compile(r"(?i)\b(?:pg\d_\w+|django_\w+|julianday|strftime|iif)\(")
"""The functions by which a text shows that it may include the ORM's SQL."""


class Review:
    """What one text needs. The constructor raises RefusedSql.

    - ``edits`` has the texts that replace spans of the SQL.
    - ``uses`` has what becomes of each parameter, and ``literals`` the same for constants.
    - ``computed`` has the parameters that the SQL computes with, each with the classes that it may not have.
    - ``is_collated`` says that the whole text is one operand, which the ORM sorts as in English.
    """

    def __init__(
        self,
        sql: str,
        tables: Tables,
        given: Mapping[str, Columns],
        *,
        has_parameters: bool,
        collates: bool,
        use: Use = NO_USE,
    ) -> None:
        """Review a text.

        - ``tables`` finds the tables that it names, and ``given`` has those of the query around it.
        - ``has_parameters`` says that it is in one of Django's styles.
        - ``collates`` says that the ORM sorts text as in English.
        - ``use`` is what the query around it does with its value.
        """
        self.edits: list[tuple[int, int, str]] = []
        self.uses: dict[int | str, list[Use]] = defaultdict(list)
        self.literals: dict[Node, Use] = {}
        self.computed: dict[int | str, tuple[type, ...]] = defaultdict(tuple)
        self._sql = sql
        self._has_compiled_parts = bool(_OURS.search(sql))
        whole = outline(sql, has_parameters=has_parameters)
        self._verb = at(whole.parts, 0).text
        self._defines = self._verb in {"create", "alter"}
        # As the ORM's, the constraints and indexes of raw SQL keep the order of code points.
        self._collates = collates and not (self._defines and "view" not in {each.text for each in whole.parts[:4]})
        self._has_outer_join = has_outer_join(whole)
        self._stored: list[tuple[Node, str]] = []
        scope = Scope(whole, tables, None, given)
        self._visit(whole, scope)
        if use.field is not None and len(whole.parts) == 1:
            self._within_query(whole.parts[0], scope, use)
        for node, template in self._stored:
            self._surround(node, template)
        self.is_collated = len(whole.parts) == 1 and self._is_collated(whole.parts[0], scope)

    def _visit(self, parent: Node, scope: Scope) -> None:
        nodes = parent.parts
        self._compounds(nodes, scope)
        self._joins(nodes)
        assignments = self._assignments(nodes, scope)
        for node in nodes:
            if node.parts and not self._is_compiled(node):
                self._visit(node, scope.inner[node])
                self._operand(node, scope)
        for place, node in enumerate(nodes):
            if node.kind == "name":
                self._name(node, at(nodes, place - 1), scope)
            elif node.word == "like":
                self._like(nodes[place : place + 4])
            elif node.word == "by":
                self._terms(nodes, place, scope)
            elif node.word in _EQUALITIES | _ORDERS and node not in assignments:
                self._comparison(nodes, place, scope)

    def _operand(self, node: Node, scope: Scope) -> None:
        if node.kind == "chain":
            self._chain(node, scope.inner[node])
        elif node.kind == "call":
            self._call(node, scope.inner[node])
            self._arguments(node, scope.inner[node])
            self._typed_call(node, scope.inner[node])
        elif node.kind == "case" and at(node.parts, 0).is_operand:
            tested = [node.parts[0], *(each for before, each in pairwise(node.parts) if before.word == "when")]
            self._compare_values([(each, scope.inner[node]) for each in tested])
        elif node.kind == "signed":
            self._refuse(node, scope, _NO_ARITHMETIC - {"numeric"}, "a sign")

    def _is_compiled(self, node: Node) -> bool:
        """Return whether an operand comes from a queryset whose SQL the text includes. The ORM has made it exact."""
        if not (self._has_compiled_parts and node.kind in {"call", "chain", "case"}):
            return False
        return '."' in self._sql[node.start : node.end]

    def _refuse(self, node: Node, scope: Scope, kinds: frozenset[str], operation: str) -> None:
        """Refuse an operation on an operand of some kinds. A parameter's kind is known only later."""
        for kind in sorted(scope.kinds(node) & kinds):
            raise refused(self._sql, f"{operation} on {_STORED_OTHERWISE[kind]}")
        for each in scope.leaves(node):
            if each.kind == "parameter":
                self.computed[each.key] += tuple(found for kind in kinds for found in _CLASSES.get(kind, ()))

    def _compounds(self, nodes: list[Node], scope: Scope) -> None:
        words = [each.word for each in nodes if each.word in COMPOUNDS]
        if any(before != word == "intersect" for before, word in pairwise(words)):
            raise refused(self._sql, "INTERSECT after UNION or EXCEPT, which SQLite computes from left to right")
        for column in zip(*scope.results(nodes), strict=False) if words else ():
            self._compare_values(list(column))

    def _joins(self, nodes: list[Node]) -> None:
        is_listing = has_comma = False
        for node, after in pairwise(nodes):
            if node.word in {"select", "from"}:
                is_listing = node.word == "from"
                has_comma = False
            has_comma |= is_listing and node.word == ","
            if has_comma and node.word in {"right", "full"} and after.word in {"outer", "join"}:
                raise refused(self._sql, "a RIGHT or FULL JOIN after a comma, which SQLite joins first")

    # ---- operators and functions

    def _chain(self, chain: Node, scope: Scope) -> None:
        for place in range(1, len(chain.parts), 2):
            left, operator, right = chain.parts[place - 1 : place + 2]
            if operator.word == "->>" and not (right.kind == "string" and right.text.startswith("$")):
                raise refused(self._sql, "->>, which gives no text here for a number or a boolean")
            if left.kind == "call" and left.text == "random":
                raise refused(self._sql, "random(), which is a 64-bit integer here")
            kinds = {"||": _NO_TEXT, "%": _NO_ARITHMETIC | {"float"}}.get(operator.word, _NO_ARITHMETIC)
            for operand in () if operator.word.startswith("->") else (left, right):
                self._refuse(operand, scope, kinds, operator.word)
            if operator.word in {"/", "%"} and not (right.kind == "number" and right.text.strip("-0.")):
                self._surround(right, _DIVISOR)
            elif operator.word in {"+", "-"} and scope.kinds(chain) == {"duration"}:
                self._compare_values([(left, scope), (right, scope)])
        self._whole_chain(chain, scope)

    def _whole_chain(self, chain: Node, scope: Scope) -> None:
        operators = {each.word for each in chain.parts[1::2]}
        if "||" in operators and operators - {"||", "->", "->>"}:
            raise refused(self._sql, "|| beside arithmetic without parentheses, where SQLite joins the texts first")
        if "/" in operators and _drops_rest(chain, scope):
            raise refused(self._sql, "a division whose rest SQLite drops, as of floor() or a sum of big integers")
        if _has_inexact_constant(chain, scope):
            raise refused(self._sql, "a computation with an integer and a fraction, which SQLite takes for a float")

    def _call(self, call: Node, scope: Scope) -> None:
        arguments = scope.arguments(call)
        if call.text == "sum" and arguments and (places := _places(*arguments[0])) is not None:
            # SQLite adds with a compensation, so the error stays far below the last place.
            self._surround(call, f"round({{}}, {places})")
            return
        if call.text in {"lower", "upper"} and re.match(r"(?i)(low|upp)er", self._sql[call.start : call.end]):
            self.edits.append((call.start, call.start + len(call.text), f"pg1_{call.text}"))
        elif call.text == "cast" and arguments:
            self._cast(call, arguments[0][1])
        elif call.text in {"min", "max"} and any(self._is_collated(*each) for each in arguments):
            raise refused(self._sql, f"{call.text}() of a text, which SQLite compares by code points")
        for argument, inner in arguments if call.text in _REFUSED_ARGUMENTS else ():
            self._refuse(argument, inner, _REFUSED_ARGUMENTS[call.text], f"{call.text}()")

    def _arguments(self, call: Node, scope: Scope) -> None:
        """Refuse the calls whose arguments mean something else to SQLite."""
        arguments = scope.arguments(call)
        is_negative = any(each.kind == "number" and each.text.startswith("-") for each, _ in arguments[1:])
        if call.text in {"round", "substr", "substring"} and is_negative:
            raise refused(self._sql, f"{call.text}() with a negative argument, which means something else here")
        if call.text == "round" and len(arguments) == 1 and any(map(_is_float_column, scope.fields(call.parts[0]))):
            raise refused(self._sql, "round() of a float, whose halves PostgreSQL rounds to the even number")
        if call.text == "format" and arguments and re.search(r"%[-\d$]*[IL$]", arguments[0][0].text):
            raise refused(self._sql, "format() with a position, %I or %L, which SQLite lacks")

    def _typed_call(self, call: Node, scope: Scope) -> None:
        """Give the calls PostgreSQL's results whose first argument is of one known kind."""
        first, *others = scope.arguments(call) or [(NOTHING, scope)]
        if call.text == "mod" and others and scope.kinds(call.parts[0]) == first[1].kinds(first[0]) == {"integer"}:
            self._surround(others[0][0], _DIVISOR)
            self._surround(call, "CAST({} AS INTEGER)")
        is_computed = any(each.kind != "number" for each, _ in others)
        if call.text in {"substr", "substring"} and is_computed and first[1].kinds(first[0]) == {"text"}:
            self.edits.append((call.start, call.parts[0].start, "pg1_substr"))
            for each, inner in others if call.text == "substr" else ():
                self._use(each, inner, Use(WHOLE))

    def _cast(self, call: Node, scope: Scope) -> None:
        nodes = call.parts[0].parts
        target = cast_target(call)
        if target is NOTHING:
            return
        if (target.kind, target.text) == ("call", "varchar"):
            self._surround(call, f"substr({{}}, 1, {at(target.parts[0].parts, 0).text})")
        elif target.kind != "name" or target.text not in _CASTS:
            raise refused(self._sql, f"a cast to {self._sql[target.start : target.end]}, a type that SQLite lacks")
        if at(nodes, 1).word == "as":
            self._refuse(nodes[0], scope, _CASTS[target.text], f"a cast to {target.text}")
            if target.text in _PARSED and (nodes[0].kind == "string" or scope.kinds(nodes[0]) == {"text"}):
                self._surround(nodes[0], f"pg1_parse('{_PARSED[target.text]}', {{}})")

    def _name(self, node: Node, before: Node, scope: Scope) -> None:
        if self._sql[node.start] == "[" and before.is_operand and before.end == node.start:
            raise refused(self._sql, "a subscript, which SQLite takes for a name")
        is_type = self._defines and before.kind == "name" and before.text not in _BEFORE_NAMES
        is_checked = self._verb == "create" and bool(scope.everywhere)  # `migrate` says how to mend a model's table
        if is_type and not is_checked and re.fullmatch(r"(big|small)?serial[248]?", node.text):
            raise refused(self._sql, f"the type {node.text}, which gives no numbers here")

    def _like(self, nodes: list[Node]) -> None:
        """Write the ORM's SQL for LIKE, which respects case and takes a backslash for an escape."""
        like, pattern, after, escape = (at(nodes, place) for place in range(4))
        if not pattern.is_operand:
            return
        if after.word == "escape":
            if (escape.kind, escape.text) != ("string", "\\"):
                raise refused(self._sql, "LIKE, which ignores case here, with another ESCAPE than a backslash")
            self.edits.append((after.start, escape.end, ""))
        self.edits.append((like.start, like.end, "GLOB"))
        self._surround(pattern, "pg1_glob({})")

    def _surround(self, node: Node, template: str) -> None:
        before, _, after = template.partition("{}")
        self.edits.insert(0, (node.start, node.start, f" {before}"))  # the edits within the node were made first
        self.edits.append((node.end, node.end, after))

    # ---- comparisons and orders

    def _comparison(self, nodes: list[Node], place: int, scope: Scope) -> None:
        operands = _compared(nodes, place)
        for column in _by_column(operands, scope, is_list=nodes[place].word == "in"):
            self._compare_values(column)
        if nodes[place].word in _ORDERS:
            self._compare_in_order(operands, scope)

    def _compare_values(self, operands: list[Operand]) -> None:
        """Give the constants and parameters among some operands the spelling of the others."""
        fields = [field for each, scope in operands for field in _compared_fields(each, scope)]
        kinds = set(map(kind_of, fields))
        if kinds >= {"date", "datetime"}:
            raise refused(self._sql, _DATE_BESIDE_DATETIME)
        if any(each.kind == "call" and each.text == "random" for each, _ in operands):
            raise refused(self._sql, "random(), which is a 64-bit integer here")
        if "numeric" not in kinds and kinds <= _NUMBERS and any(_is_column(*each) for each in operands):
            return  # it converts a text by itself
        if len(kinds) == 1 or (kinds and kinds <= _NUMBERS):
            for each, scope in operands:
                self._use(each, scope, Use(fields[0]))

    def _compare_in_order(self, operands: list[Node], scope: Scope) -> None:
        for each in operands:
            self._refuse(each, scope, _NO_ORDER, "an order")
        if any(self._is_collated(each, scope) for each in operands):
            for each in operands:
                self._sort_by_key(each)

    def _sort_by_key(self, node: Node) -> None:
        if node.kind == "group" and len(items(node.parts, "from")) > 1:
            raise refused(self._sql, "an order of rows with a text, which SQLite compares by code points")
        self._surround(node, EN_US + "({})")

    def _is_collated(self, node: Node, scope: Scope) -> bool:
        """Return whether the ORM sorts an operand as in English, which it does not for a key or a collation."""
        fields = map(column_field, scope.fields(node) if self._collates else ())
        return any(
            kind_of(each) == "text" and not (each.primary_key or vars(each).get("db_collation")) for each in fields
        )

    def _terms(self, nodes: list[Node], place: int, scope: Scope) -> None:
        """Review what follows a BY."""
        end = next((each for each in range(place + 2, len(nodes)) if _begins_frame(nodes, each)), len(nodes))
        terms = items(nodes[place + 1 : end], *_AFTER_ORDER)
        has_distance = at(nodes, end).text == "range" and any(each.kind in _CONSTANT for each in nodes[end:])
        for term in terms:
            if term[0].kind == "parameter" and at(term, 1).word not in _EQUALITIES | _ORDERS:
                self.computed[term[0].key] += (int,)  # PostgreSQL takes it for a column's position
            if has_distance and at(nodes, place - 1).word == "order":
                self._refuse(term[0], scope, _NO_ARITHMETIC, "a frame's distance")
        if at(nodes, place - 1).word == "order":
            self._order(nodes, terms, scope)

    def _order(self, nodes: list[Node], terms: list[list[Node]], scope: Scope) -> None:
        for term in terms:
            words = {each.word for each in term}
            source = _sorted_column(term[0], nodes)
            is_operand = not at(term, 1).word or at(term, 1).word in {"asc", "desc", "nulls"}
            if is_operand and not self._is_compiled(term[0]):
                self._sort(term[0], source, scope, is_compound=any(each.word in COMPOUNDS for each in nodes))
            if "nulls" not in words and not (is_operand and self._is_required(source, scope)):
                self.edits.append((term[-1].end, term[-1].end, " NULLS FIRST" if "desc" in words else " NULLS LAST"))

    def _sort(self, term: Node, source: Node, scope: Scope, *, is_compound: bool) -> None:
        self._refuse(source, scope, _NO_ORDER, "an order")
        if not self._is_collated(source, scope):
            return
        if is_compound or (term.kind == "number" and source.kind != "name"):
            raise refused(
                self._sql, "the order of a union or of a position, in which SQLite sorts text by code points"
            )
        if term is not source and source.kind == "name":
            self.edits.append((term.start, term.end, f"{EN_US}({self._sql[source.start : source.end]})"))
        else:
            self._sort_by_key(term)

    def _is_required(self, node: Node, scope: Scope) -> bool:
        """Return whether an operand is a column without NULL, whose order then needs no further words."""
        if node.kind != "name" or node.text in scope.aliases or self._has_outer_join:
            return False
        fields = scope.fields(node)
        return bool(fields) and not any(each.null or each.generated for each in fields)

    # ---- values

    def _use(self, node: Node, scope: Scope, use: Use) -> None:
        for leaf in scope.leaves(node):
            if leaf.kind == "parameter":
                self.uses[leaf.key].append(use)
            elif self._defines and kind_of(use.field) == "numeric":
                continue  # the ORM's own definitions quote a decimal, which the column converts
            elif leaf.kind == "string" or use.is_assigned:
                self.literals[leaf] = use

    def _within_query(self, value: Node, scope: Scope, use: Use) -> None:
        if use.is_assigned:
            self._assign(value, use.field, scope)
        elif scope.kinds(value) | {kind_of(use.field)} >= {"date", "datetime"}:
            raise refused(self._sql, _DATE_BESIDE_DATETIME)
        else:
            self._use(value, scope, use)

    def _assignments(self, nodes: list[Node], scope: Scope) -> set[Node]:
        """Review what an INSERT or UPDATE stores, and return the equals signs that assign."""
        signs = set()
        columns: Columns = {}
        for place, node in enumerate(nodes):
            if node.word in {"update", "into"} and at(nodes, place + 1).kind == "name":
                columns = scope.tables.get(nodes[place + 1].text, {})
            if node.word == "into":
                self._insertion(nodes[place + 2 :], columns, scope)
            for item in items(nodes[place + 1 :], "where", "from", "returning", ";") if node.word == "set" else ():
                signs.add(at(item, 1))
                if len(item) == 3:
                    names = item[0].parts[::2] or item[:1]
                    rows = scope.rows(item[2]) if len(names) > 1 else [[(item[2], scope)]]
                    self._assign_rows(rows, [columns.get(each.text) for each in names])
        return signs

    def _insertion(self, nodes: list[Node], columns: Columns, scope: Scope) -> None:
        nodes = nodes[2:] if at(nodes, 0).word == "as" else nodes
        rows = scope.results(nodes)
        if names := at(nodes, 0).parts[::2]:
            self._assign_rows(rows, [columns.get(each.text) for each in names])
            return
        fields = [each for each in columns.values() if not each.generated]
        self._assign_rows([row for row in rows if len(row) == len(fields)], fields)

    def _assign_rows(self, rows: list[list[Operand]], fields: list[Any]) -> None:
        for row in rows:
            for (value, scope), field in zip(row, fields, strict=False):
                self._assign(value, field, scope)

    def _assign(self, value: Node, field: Any, scope: Scope) -> None:
        self._use(value, scope, Use(field, is_assigned=True))
        if kind_of(field) in {"integer", "numeric"} and not self._is_compiled(value):
            for each in set(scope.terms(value)).difference(scope.leaves(value)):
                self.computed[each.key] += (float,)
        for each in scope.leaves(value) if kind_of(field) == "text" else ():
            if each.kind == "parameter":
                self.computed[each.key] += (datetime, time, timedelta)
        sources = [] if value.kind == "number" or self._is_compiled(value) else scope.fields(value)
        if (template := stored_by(field)) and _may_not_fit(value, template, scope):
            self._stored.append((value, template))
        for source in sources:
            if _needs_conversion(column_field(source), column_field(field)):
                raise refused(self._sql, f"a value for {field.name} that SQLite would store without converting it")


def _compared(nodes: list[Node], place: int) -> list[Node]:
    """Return the operands of a comparison, or none if one of them has a collation."""
    left = place - 1 - (at(nodes, place - 1).word == "not")
    right = place + 1
    while at(nodes, right).word in {"not", "distinct", "from"}:
        right += 1
    places = [left, right, right + 2] if nodes[place].word == "between" else [left, right]
    if "collate" in {at(nodes, left - 1).word, at(nodes, right + 1).word}:
        return []
    return [at(nodes, each) for each in places if at(nodes, each).is_operand]


def _compared_fields(node: Node, scope: Scope) -> list[Any]:
    """Return an operand's fields. For a comparison, any kind of number can stand for the result of mathematics."""
    is_number = node.kind == "call" and node.text in _MATHEMATICS
    return scope.fields(node) or ([WHOLE] if is_number else [])


def _by_column(operands: list[Node], scope: Scope, *, is_list: bool) -> list[list[Operand]]:
    """Return the operands that a comparison compares with each other. Rows have several such sets."""
    if not operands:
        return []
    rows = scope.rows(operands[0])
    if not rows or len(rows[0]) < 2:
        return [[(each, scope) for each in operands]]
    for each in operands[1:]:
        found = scope.rows(each)
        if is_list and not is_query(each):
            found = [row for member, inner in found[0] for row in inner.rows(member)]
        rows += found
    return [list(column) for column in zip(*rows, strict=False)]


def _may_not_fit(value: Node, template: str, scope: Scope) -> bool:
    """Return whether only the statement can find out if a value fits the column that has this template."""
    if value.kind == "name" and value.text not in scope.aliases:
        return any(stored_by(each) != template for each in scope.fields(value))
    return value.is_operand and value.kind not in _CONSTANT


def _drops_rest(chain: Node, scope: Scope) -> bool:
    """Return whether all operands of a chain can be integers here, although one is none on PostgreSQL."""
    operands = chain.parts[::2]
    mixed = [
        each
        for each in operands
        if each.kind in {"call", "case"}
        and "float" in scope.kinds(each)
        and any(inner.kinds(branch) == {"integer"} for branch, inner in scope.passed_on(each))
    ]
    has_float = any("float" in scope.kinds(each) for each in operands if each not in mixed)
    return not has_float and (bool(mixed) or WHOLE in scope.fields(chain))


def _is_column(node: Node, scope: Scope) -> bool:
    return node.kind == "name" and node.text not in scope.aliases


def _is_float_column(field: Any) -> bool:
    return bool(field.name) and kind_of(field) == "float"


def _places(node: Node, scope: Scope) -> int | None:
    """Return the places of a column of decimals that a float holds exactly, and None for any other operand."""
    fields = [column_field(each) for each in scope.fields(node)] if node.kind == "name" else []
    if fields and all(kind_of(each) == "numeric" and (each.max_digits or 16) <= 15 for each in fields):
        return int(max(each.decimal_places for each in fields))
    return None


def _has_inexact_constant(chain: Node, scope: Scope) -> bool:
    """Return whether PostgreSQL computes a chain in decimals, with a constant that no float equals, such as 0.1."""
    operands = [each.parts[0] if each.kind == "group" and len(each.parts) == 1 else each for each in chain.parts[::2]]
    constants = [each.text for each in operands if each.kind == "number" and re.fullmatch(r"-?\d*\.\d+", each.text)]
    others = [whole for whole, each in zip(chain.parts[::2], operands, strict=True) if each.kind != "number"]
    is_exact = not others or {kind for each in others for kind in scope.kinds(each)} == {"integer"}
    return is_exact and any(Decimal(each) != float(each) for each in constants)


def _begins_frame(nodes: list[Node], place: int) -> bool:
    return nodes[place].kind == "name" and nodes[place].text in _FRAMES and nodes[place - 1].word != ","


def _sorted_column(term: Node, nodes: list[Node]) -> Node:
    """Return the result column that a term of ORDER BY names by its position or its alias, or else the term."""
    for position, column in enumerate(selected(nodes), start=1):
        is_alias = len(column) > 1 and term.kind == "name" and not term.qualifier and column[-1].text == term.text
        if is_alias or (term.kind == "number" and term.text == str(position)):
            return column[0]
    return term


def _needs_conversion(source: Any, target: Any) -> bool:
    """Return whether PostgreSQL rounds or converts a field's values on their way into another's column."""
    kinds = kind_of(source), kind_of(target)
    if kinds == ("numeric", "numeric"):
        return target.decimal_places is not None and (source.decimal_places or 0) > target.decimal_places
    if kinds[1] == "text":
        return kinds[0] in _NO_TEXT - {"json", "array", "inet"}
    return kinds in _CONVERTED
