"""The rules for raw SQL: what gets the ORM's spelling, and what is refused because SQLite would compute otherwise."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import pairwise
from typing import Any, Final
from uuid import UUID

from ....core.sqlite.text import quoted
from ...functions.collation import EN_US
from ...raw_refusal import refused
from ..expressions.now import CLOCKS, now_sql
from ..expressions.types import column_field
from ..tried_packages import TREE_SEPARATOR
from . import functions, numbers
from .functions import DATE, FLOAT, FRACTION, INTEGER, WHOLE
from .joins import joins
from .merging import by_value, end_for_groups, equality_key, is_json, is_loose_json, merged_json, needs_its_query
from .numbers import DIVISOR, is_float
from .outline import COMPOUNDS, NOTHING, Node, at, descendants, is_query, items, outline, span
from .parameters import Parameter, Peers
from .randomness import fence, is_random, keep_integers, query_of_view
from .reading import check_reading
from .scopes import BITWISE, Columns, Operand, Scope, Tables, cast_target, has_outer_join, kind_of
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
    "binary": "bytes, which SQLite takes for a text",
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
_INTEGERS: Final = ("int", "integer", "bigint", "smallint")
_CASTS: Final = {
    **dict.fromkeys(("text", "varchar"), _NO_TEXT),
    **dict.fromkeys(_INTEGERS, _NO_ARITHMETIC),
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
    (("numeric", "integer"), ("date", "datetime"), ("datetime", "date"), ("datetime", "time"))
)
_NUMBERS: Final = frozenset(("integer", "float", "numeric"))
_OPERANDS: Final = {"||": _NO_TEXT, "%": _NO_ARITHMETIC | {"float", "duration"}, "/": _NO_ARITHMETIC | {"duration"}}
"""The operators that refuse other kinds than those without arithmetic."""
_CLASSES: Final[dict[str, tuple[type, ...]]] = {
    "numeric": (Decimal, date, time),
    "uuid": (UUID,),
    "boolean": (bool,),
    "duration": (timedelta,),
    "float": (float,),
    "binary": (bytes, bytearray, memoryview),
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
_RANDOM: Final = "a computation with random(), which may mean SQLite's 64-bit integer. For a fraction, write rand()"
_DROPPED_REST: Final = "a division whose rest SQLite drops, as of floor() or a sum of big integers"
_FRAMES: Final = frozenset(("rows", "range", "groups"))
_PART_OF_NAME: Final = re.compile(r'"(?:[^"]|"")*"|`[^`]*`|\[[^]]*]|[^.\s]+')
_OURS: Final = re.compile(r"(?i)\b(?:pg\d_\w+|django_\w+|julianday|strftime|iif)\(")
"""The functions by which a text shows that it may include the ORM's SQL."""


class Review:
    """What one text needs. The constructor raises RefusedSql.

    - ``edits`` has the texts that replace spans of the SQL.
    - ``parameters`` has what becomes of each parameter, and ``literals`` the same for constants.
    - ``peers`` has the parameters that are compared with no column.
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
        zone: str | None = None,
    ) -> None:
        """Review a text.

        - ``tables`` finds the tables that it names, and ``given`` has those of the query around it.
        - ``has_parameters`` says that it is in one of Django's styles.
        - ``collates`` says that the ORM sorts text as in English.
        - ``use`` is what the query around it does with its value.
        - ``zone`` is that of the stored times, or None to leave SQLite's clock as it is.
        """
        self.edits: list[tuple[int, int, str]] = []
        self.literals: dict[Node, Use] = {}
        self.peers: list[Peers] = []
        self._sql = sql
        self._zone = zone
        self._percent = "%%" if has_parameters else "%"
        self._has_compiled_parts = bool(_OURS.search(sql))
        whole = outline(sql, has_parameters=has_parameters)
        check_reading(sql, whole)
        keep_integers(whole)
        self.parameters = {each.key: Parameter() for each in descendants(whole) if each.kind == "parameter"}
        self._verb = at(whole.parts, 0).text
        self._defines = self._verb in {"create", "alter"}
        self._is_query = not self._defines or "view" in {each.text for each in whole.parts[:4]}
        # As the ORM's, the constraints and indexes of raw SQL keep the order of code points.
        self._collates = collates and self._is_query
        self._has_outer_join = has_outer_join(whole)
        self._stored: list[tuple[Node, str]] = []
        self._endings: list[tuple[int, int, str]] = []
        self._chains: list[Operand] = []
        self._among_floats: set[Node] = set()
        self._blobs = {each for each in descendants(whole) if each.kind == "blob" and not self._defines}
        scope = Scope(whole, tables, None, given)
        self._visit(whole, scope)
        if self._defines and self._is_query:
            self._endings += fence(query_of_view(whole.parts), scope)
        if use.field is not None and len(whole.parts) == 1:
            self._within_query(whole.parts[0], scope, use)
        self._finish()
        self.is_collated = len(whole.parts) == 1 and self._is_collated(whole.parts[0], scope)

    def _visit(self, parent: Node, scope: Scope) -> None:
        nodes = parent.parts
        for column in zip(*scope.results(nodes), strict=False) if _is_compound(nodes) else ():
            self._compare_values(list(column))
        self._joins(nodes, scope)
        assignments = self._assignments(nodes, scope)
        for before, node in pairwise([NOTHING, *nodes]):
            if node.parts and not self._is_compiled(node):
                self._visit(node, scope.inner[node])
                if not _names_table(node, before, scope):
                    self._operand(node, scope)
        self._merge_json(nodes, scope)
        for place, node in enumerate(nodes):
            if node.kind == "name":
                self._name(node, at(nodes, place - 1), scope)
            elif node.word == "like":
                self._like(nodes, place)
            elif node.word == "by":
                self._terms(nodes, place, scope)
            elif node.word in BITWISE:
                self._bits(nodes, place, scope)
            elif node.word in _EQUALITIES | _ORDERS and node not in assignments:
                self._comparison(nodes, place, scope)

    def _finish(self) -> None:
        """Apply the rules that depend on what the whole text does with an operand."""
        for chain, scope in self._chains:
            if chain not in self._among_floats and numbers.is_exact(chain, scope):
                self._exact(chain, scope)
        for node, template in self._stored:
            self._surround(node, template)
        self.edits += self._endings  # they follow all that surrounds an operand
        if self._blobs:
            raise refused(self._sql, "a constant such as x'1F', which is bytes here and bits on PostgreSQL")

    def _operand(self, node: Node, scope: Scope) -> None:
        if node.kind == "chain":
            self._chain(node, scope.inner[node])
        elif node.kind == "call":
            self._call(node, scope.inner[node])
            self._arguments(node, scope.inner[node])
            self._typed_call(node, scope.inner[node])
            self._mathematics(node, scope.inner[node])
            self._distinct_argument(node, scope.inner[node])
        elif node.kind == "case" and at(node.parts, 0).word != "when":
            self._simple_case(node, scope.inner[node])
        elif node.kind == "signed":
            self._refuse(node, scope, _NO_ARITHMETIC - {"numeric"}, "a sign")
        elif is_query(node):
            self._endings += fence(node.parts, scope.inner[node])

    def _is_compiled(self, node: Node) -> bool:
        """Return whether an operand comes from a queryset whose SQL the text includes. The ORM has made it exact."""
        if not (self._has_compiled_parts and node.kind in {"call", "chain", "case"}):
            return False
        return '."' in self._sql[node.start : node.end]

    def _refuse(self, node: Node, scope: Scope, kinds: frozenset[str], operation: str) -> None:
        """Refuse an operation on an operand of some kinds. A parameter's kind is known only later."""
        for kind in sorted(scope.kinds(node) & kinds):
            raise refused(self._sql, f"{operation} on {_STORED_OTHERWISE[kind]}")
        self._refuse_classes(scope.leaves(node), *(found for kind in kinds for found in _CLASSES.get(kind, ())))

    def _refuse_classes(self, nodes: Iterable[Node], *classes: type) -> None:
        for each in self._parameters_among(nodes):
            each.refused += classes

    def _parameters_among(self, nodes: Iterable[Node]) -> list[Parameter]:
        return [self.parameters[each.key] for each in nodes if each.kind == "parameter"]

    # ---- operators and functions

    def _chain(self, chain: Node, scope: Scope) -> None:
        if any(map(is_random, chain.parts)):
            raise refused(self._sql, _RANDOM)
        for place in range(1, len(chain.parts), 2):
            left, operator, right = chain.parts[place - 1 : place + 2]
            if operator.word == "->>" and not (right.kind == "string" and right.text.startswith("$")):
                raise refused(self._sql, "->>, which gives no text here for a number or a boolean")
            for operand in () if operator.word.startswith("->") else (left, right):
                kinds = _OPERANDS.get(operator.word, _NO_ARITHMETIC)
                is_whole = operator.word == "%" and numbers.is_rounded(operand)
                self._refuse(operand, scope, kinds - {"float"} if is_whole else kinds, operator.word)
            if operator.word == "%" and "text" in scope.kinds(left):
                raise refused(self._sql, "% on a text, which SQLite takes for a number")
            if operator.word in {"/", "%"}:
                self._divisor(right)
            elif operator.word in {"+", "-"} and scope.kinds(chain) == {"duration"}:
                self._compare_values([(left, scope), (right, scope)])
        self._whole_chain(chain, scope)

    def _divisor(self, node: Node) -> None:
        if not (node.kind == "number" and node.text.strip("-0.")):
            self._surround(node, DIVISOR)

    def _whole_chain(self, chain: Node, scope: Scope) -> None:
        operators = {each.word for each in chain.parts[1::2]}
        if "||" in operators and operators - {"||", "->", "->>"}:
            raise refused(self._sql, "|| beside arithmetic without parentheses, where SQLite joins the texts first")
        if "/" in operators:
            self._division(chain, scope)
        if "*" in operators and scope.kinds(chain) >= {"duration", "float"}:
            raise refused(self._sql, "a fraction of a duration, which SQLite does not round to microseconds")
        self._chains.append((chain, scope))
        if any(map(is_float, scope.fields(chain))):
            self._as_float(chain, scope)
            self._float_steps(chain, scope)
        # What is stored has a check of its own, which finds an overflow that no later step undoes.
        is_stored = len(chain.parts) == 3 and any(node is chain for node, _ in self._stored)
        steps = [] if is_stored else numbers.overflowing(chain, scope)
        for each in steps:
            self._surround(each, numbers.INTEGER_RESULT)
        if operators & {"+", "-", "*"} and not (is_stored or steps):
            for parameter in self._parameters_among(scope.terms(chain)):
                parameter.is_unchecked = True

    def _division(self, chain: Node, scope: Scope) -> None:
        """Refuse a division of integers that are floats or decimals on PostgreSQL."""
        if numbers.drops_rest(chain, scope):
            raise refused(self._sql, _DROPPED_REST)
        for call, inner in () if "float" in scope.kinds(chain) else numbers.untyped_roundings(chain, scope):
            constants = numbers.constants_of(call, inner)
            if call.text == "sign" or (constants and not self._parameters_among(constants)):
                raise refused(self._sql, _DROPPED_REST)
            self._refuse_classes(constants, int, str, Decimal)

    def _float_steps(self, chain: Node, scope: Scope) -> None:
        """Compute floats by the ORM's function, which raises DataError for an overflow, an underflow and NaN."""
        if not (steps := numbers.float_steps(chain, scope)):
            return
        operands = chain.parts[::2]
        computed = [each for each in operands if not _is_constant_or_column(each, scope)]
        for each in computed:
            self._surround(each, "{} * 1")  # it may be a text, which only SQLite converts
        for left, operator, right in steps:
            self.edits.append((operator.start, operator.end, f", '{operator.word}',"))
            self._surround(span(left[0], right[-1]), "pg1_float({})")
        copy = self._sql[chain.start : chain.end]
        if len(operands) == 2 and not computed and "{}" not in copy:  # most rows then need no call of Python
            self._surround(chain, numbers.unless_ordinary(copy))

    def _as_float(self, node: Node, scope: Scope) -> None:
        """Note that PostgreSQL makes a float of an operand's value, so that its last digits do not count."""
        self._among_floats.add(node)
        for each in scope.passed_on(node):
            self._as_float(*each)

    def _exact(self, chain: Node, scope: Scope) -> None:
        operands = [each.parts[0] if each.kind == "signed" else each for each in chain.parts[::2]]
        leaves = [leaf for each in operands for leaf in scope.leaves(each)]
        if any(each.kind == "number" and numbers.has_no_float(each.text) for each in leaves):
            raise refused(self._sql, "a computation with a fraction such as 0.1, which SQLite takes for a float")
        for parameter in self._parameters_among(leaves):
            parameter.is_exact = True

    def _bits(self, nodes: list[Node], place: int, scope: Scope) -> None:
        left, operator, right = (at(nodes, place + step) for step in (-1, 0, 1))
        for each in (left, right):
            self._refuse(each, scope, _NO_ARITHMETIC, operator.word)
        is_short = right.kind == "number" and right.text.isdigit() and int(right.text) < 32
        if operator.word not in {"<<", ">>"} or (operator.word == ">>" and is_short) or not left.is_operand:
            return
        bits = numbers.bits_of(left, scope)
        if bits is None or at(nodes, place - 2).word in BITWISE or not right.is_operand:
            raise refused(
                self._sql, f"{operator.word} after no column or constant, which PostgreSQL may cut to 32 bits"
            )
        self.edits.append((operator.start, operator.end, f", '{operator.word}',"))
        self._surround(span(left, right), f"pg1_integer({{}}, {bits})")

    def _call(self, call: Node, scope: Scope) -> None:
        arguments = scope.arguments(call)
        if call.text == "sum" and arguments and (places := _places(*arguments[0])) is not None:
            # SQLite adds with a compensation, so the error stays far below the last place.
            self._surround(call, f"round({{}}, {places})")
            return
        if call.text in functions.REFUSED:
            raise refused(self._sql, f"{call.text}(), {functions.REFUSED[call.text]}")
        if call.text in functions.RENAMED:
            self._rename(call, functions.RENAMED[call.text])
        elif call.text == "cast" and arguments:
            self._cast(call, arguments[0][1])
        elif call.text in {"min", "max"}:
            if any(self._is_collated(*each) for each in arguments):
                raise refused(self._sql, f"{call.text}() of a text, which SQLite compares by code points")
            self._compare_constants(arguments, is_sorted=True)
        for argument, inner in arguments if call.text in _REFUSED_ARGUMENTS else ():
            self._refuse(argument, inner, _REFUSED_ARGUMENTS[call.text], f"{call.text}()")

    def _rename(self, call: Node, name: str) -> None:
        self.edits.append((call.start, call.parts[0].start, name))

    def _arguments(self, call: Node, scope: Scope) -> None:
        """Refuse the calls whose arguments mean something else to SQLite."""
        arguments = scope.arguments(call)
        is_negative = any(each.kind == "number" and each.text.startswith("-") for each, _ in arguments[1:])
        if call.text in {"round", "substr", "substring"} and is_negative:
            raise refused(self._sql, f"{call.text}() with a negative argument, which means something else here")
        if call.text == "format" and arguments and re.search(r"%[-\d$]*[IL$]", arguments[0][0].text):
            raise refused(self._sql, "format() with a position, %I or %L, which SQLite lacks")

    def _typed_call(self, call: Node, scope: Scope) -> None:
        """Give the calls PostgreSQL's results whose first argument is of one known kind."""
        first, *others = scope.arguments(call) or [(NOTHING, scope)]
        if call.text == "nullif":
            self._nullif(call, scope)
        elif call.text == "date" and not others:
            self._date(*first)
        elif call.text == "date_part" and first[0].text.lower() == "epoch" and self._zone not in {None, "UTC"}:
            for each in (each for each, inner in others if inner.kinds(each) == {"datetime"}):
                self._surround(each, f"pg1_rezone({{}}, '{self._zone}', 'UTC')")
        is_computed = any(each.kind != "number" for each, _ in others)
        if call.text in {"substr", "substring"} and is_computed and first[1].kinds(first[0]) == {"text"}:
            self._rename(call, "pg1_substr")
            for each, inner in others if call.text == "substr" else ():
                self._use(each, inner, Use(WHOLE))

    def _date(self, argument: Node, scope: Scope) -> None:
        if (argument.kind, argument.text) == ("string", "now"):
            if self._zone not in {None, "UTC"}:
                raise refused(self._sql, "date('now'), which is the date in UTC here")
        elif scope.kinds(argument) == {"text"} and not self._defines:
            self._surround(argument, "pg1_parse('date', {})")
        else:
            self._use(argument, scope, Use(DATE))

    def _mathematics(self, call: Node, scope: Scope) -> None:
        """Give a function of numbers PostgreSQL's results, and its errors where SQLite would give NULL."""
        arguments = [span(each[0], each[-1]) for each in items(call.parts[0].parts)]
        if call.text == "round" and scope.arguments(call):
            self._round(call, *scope.arguments(call)[0], has_places=len(arguments) > 1)
        elif call.text == "mod" and len(arguments) == 2:
            self._remainder(call, scope)
        elif call.text == "sign":
            for each, inner in scope.arguments(call):
                self._use(each, inner, Use(INTEGER))
        elif call.text in functions.ROUNDING:
            if any(numbers.may_exceed_floats(*each) for each in scope.arguments(call)):
                self._surround(call, numbers.ROUNDED_RESULT)
        elif call.text in functions.OF_FLOATS:
            for each, inner in scope.arguments(call):
                self._as_float(each, inner)
                self._use(each, inner, Use(FLOAT))
            for each in arguments if call.text in functions.DOMAINS else ():
                self._surround(each, numbers.within(*functions.DOMAINS[call.text]))

    def _round(self, call: Node, number: Node, scope: Scope, *, has_places: bool) -> None:
        is_of_float = any(map(is_float, scope.fields(number)))
        if is_of_float and not has_places:  # PostgreSQL rounds a half to the even number
            self._rename(call, "")
            self._surround(call, numbers.HALF_TO_EVEN)
        elif has_places and not is_of_float:  # SQLite would round the float that is just below 2.675
            self._rename(call, "pg1_decimal_round")
            self._surround(call, "pg1_float({})")

    def _remainder(self, call: Node, scope: Scope) -> None:
        """Write `%` for mod() of integers, which SQLite would compute in floats."""
        group = call.parts[0]
        dividend, divisor = items(group.parts)
        self._surround(span(divisor[0], divisor[-1]), DIVISOR)
        if scope.kinds(call) <= {"integer"} and (scope.kinds(call) or scope.terms(call)):
            self._refuse_classes(scope.terms(call), float)
            self._rename(call, "")
            self._surround(span(dividend[0], dividend[-1]), "({})")
            comma = group.parts[len(dividend)]
            self.edits.append((comma.start, comma.end, f" {self._percent} "))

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
            if target.text in _INTEGERS:
                self._refuse_classes(scope.terms(nodes[0]), float)
                self._surround(nodes[0], numbers.rounding(nodes[0], scope))
            if target.text in _PARSED and (nodes[0].kind == "string" or scope.kinds(nodes[0]) == {"text"}):
                self._surround(nodes[0], f"pg1_parse('{_PARSED[target.text]}', {{}})")

    def _name(self, node: Node, before: Node, scope: Scope) -> None:
        if self._sql[node.start] == "[" and before.is_operand and before.end == node.start:
            raise refused(self._sql, "a subscript, which SQLite takes for a name")
        is_type = self._defines and before.kind == "name" and before.text not in _BEFORE_NAMES
        is_checked = self._verb == "create" and bool(scope.everywhere)  # `migrate` says how to mend a model's table
        if is_type and not is_checked and re.fullmatch(r"(big|small)?serial[248]?", node.text):
            raise refused(self._sql, f"the type {node.text}, which gives no numbers here")
        if node.qualifier or before.is_operand or before.word == "as":
            return
        if self._sql[node.start] == '"':
            self._quoted(node, scope)
        elif node.text in CLOCKS and self._zone and (self._is_query or self._zone != "UTC"):
            now = CLOCKS[node.text].format(now_sql(self._zone)).replace("%", self._percent)
            self.edits.append((node.start, node.end, f"({now})"))

    def _quoted(self, node: Node, scope: Scope) -> None:
        """Write an unknown name in the quotes that SQLite never takes for those of a string."""
        is_known = scope.is_source(node) or any(scope.meanings(node)) or node.text in scope.aliases
        is_tree_path = TREE_SEPARATOR in node.text
        if self._is_query and self._zone and not (is_known or is_tree_path):
            name = self._sql[node.start + 1 : node.end - 1].replace('""', '"').replace("`", "``")
            self.edits.append((node.start, node.end, f"`{name}`"))

    def _like(self, nodes: list[Node], place: int) -> None:
        """Write the ORM's SQL for LIKE, which respects case and takes a backslash for an escape."""
        like, pattern, after, escape = (at(nodes, place + step) for step in range(4))
        if pattern.kind == "group" and len(items(pattern.parts, "from")) > 1:
            raise refused(self._sql, f"like(), {functions.REFUSED['like']}")
        if not pattern.is_operand:
            return
        if after.word == "escape":
            if (escape.kind, escape.text) != ("string", "\\"):
                raise refused(self._sql, "LIKE, which ignores case here, with another ESCAPE than a backslash")
            self.edits.append((after.start, escape.end, ""))
        self.edits.append((like.start, like.end, "GLOB"))
        self._surround(pattern, "pg1_glob({})")

    def _surround(self, node: Node, template: str) -> None:
        if template == "{}":
            return
        before, _, after = template.partition("{}")
        self.edits.insert(0, (node.start, node.start, f" {before}"))  # the edits within the node were made first
        self.edits.append((node.end, node.end, after))

    # ---- comparisons and orders

    def _comparison(self, nodes: list[Node], place: int, scope: Scope) -> None:
        operands = _compared(nodes, place)
        for column in _by_column(operands, scope, is_list=nodes[place].word == "in"):
            self._compare_values(column, is_sorted=nodes[place].word in _ORDERS, has_affinity=True)
            self._compare_json(column)
        if nodes[place].word in _ORDERS:
            self._compare_in_order(operands, scope)

    def _simple_case(self, case: Node, scope: Scope) -> None:
        """Review the comparisons of `CASE x WHEN y`."""
        for column in _by_column(scope.tested(case), scope, is_list=False):
            self._compare_values(column)
            self._compare_json(column)

    def _nullif(self, call: Node, scope: Scope) -> None:
        """Review the comparison of nullif(), whose result must keep the text of its JSON."""
        arguments = [each for row in scope.rows(call.parts[0]) for each in row]
        self._compare_values(arguments)
        if not self._has_several_texts(arguments, arguments):
            return
        if needs_its_query(call):
            raise refused(self._sql, "nullif() of JSON with an aggregate or a window, whose texts SQLite compares")
        for each, inner in arguments:
            self._surround(each, by_value(each, inner))
        self._surround(call, "(SELECT {})")  # or else the collation would pass on to each comparison around it

    def _joins(self, nodes: list[Node], scope: Scope) -> None:
        """Review the comparisons of USING and NATURAL, whose operands no edit can reach."""
        for join in joins(nodes, scope):
            if what := join.misreading():
                raise refused(self._sql, what)
            for columns in join.compared():
                for each in columns:
                    self._refuse(each, scope, frozenset(("json",)), "USING or NATURAL JOIN")
                self._compare_values([(each, scope) for each in columns], has_affinity=True)

    def _compare_values(
        self, operands: list[Operand], *, is_sorted: bool = False, has_affinity: bool = False
    ) -> None:
        """Give the constants and parameters among some operands the spelling of the others.

        ``has_affinity`` says that SQLite converts them for a column that is the first operand.
        """
        fields = [field for each, scope in operands for field in scope.fields(each) if field is not FRACTION]
        kinds = set(map(kind_of, fields))
        if kinds >= {"date", "datetime"}:
            raise refused(self._sql, _DATE_BESIDE_DATETIME)
        if any(is_random(each) for each, _ in operands):
            raise refused(self._sql, _RANDOM)
        if not fields:
            self._compare_constants(operands, is_sorted=is_sorted)
        elif len(kinds) == 1 or kinds <= _NUMBERS:
            field = next(filter(is_float, fields), fields[0])
            is_converted = has_affinity and kinds == {"integer"} and operands[0][1].is_column(operands[0][0])
            for each, scope in operands:
                self._use(each, scope, Use(field, is_converted=is_converted))

    def _compare_constants(self, operands: list[Operand], *, is_sorted: bool) -> None:
        """Review a comparison in which no column may tell the type."""
        if any(field is not FRACTION for each, scope in operands for field in scope.fields(each)):
            return
        terms = [scope.terms(each) for each, scope in operands if each.is_operand]
        if not all(terms):
            self._blobs.difference_update(*terms)
            return  # a project's function or an untyped column
        has_number = any(each.kind == "number" for found in terms for each in found)
        for each, scope in operands if has_number else ():
            self._use(each, scope, Use(INTEGER))
        leaves = [leaf for each, scope in operands for leaf in scope.leaves(each)]
        self._add_peers(leaves, is_sorted=is_sorted, has_number=has_number)

    def _add_peers(self, leaves: list[Node], *, is_sorted: bool, has_number: bool) -> None:
        constants = [Decimal(each.text) for each in leaves if _is_long(each)]
        texts = [each.text for each in leaves if each.kind == "string" and not has_number]
        keys = tuple(each.key for each in leaves if each.kind == "parameter")
        peers = Peers(keys, (*constants, *texts), is_sorted and self._collates, has_number)
        peers.check((), self._sql)
        if keys and len(leaves) > 1:
            self.peers.append(peers)

    def _compare_json(self, operands: list[Operand]) -> None:
        """Compare JSON by its value, for which 1.0 is 1."""
        members = [found for each, scope in operands for found in _members(each, scope) if found[0].is_operand]
        for each, scope in members if self._has_several_texts(operands, members) else ():
            if each.is_implied:
                raise refused(self._sql, "a comparison with a * that has JSON, whose texts SQLite compares")
            self._surround(each, equality_key(each, scope))

    def _has_several_texts(self, operands: list[Operand], members: list[Operand]) -> bool:
        """Return whether operands are JSON whose equal ``members`` can differ. A constant without a digit cannot."""
        if not (self._is_query and any("json" in scope.kinds(each) for each, scope in operands)):
            return False
        values = [(each, scope) for each, scope in members if each.is_operand]
        has_one_text = all(each.kind == "string" and not re.search(r"\d", each.text) for each, _ in values[1:])
        return len(values) > 1 and (is_loose_json(*values[0]) or not has_one_text)

    def _merge_json(self, nodes: list[Node], scope: Scope) -> None:
        """Let DISTINCT and the compounds take equal JSON values for one."""
        merged = list(merged_json(nodes, scope))
        if merged and (end := end_for_groups(nodes, scope)):
            keys = (
                equality_key(each, scope).format(self._written(each)) if is_json(each, scope) else str(place)
                for place, (each, _) in enumerate(scope.results(nodes)[0], start=1)
            )
            self._endings.append((end, end, f" GROUP BY {', '.join(keys)}"))
            return
        for column, has_alias in merged:
            if column.is_implied:
                raise refused(self._sql, "DISTINCT or a union of a * with JSON, whose texts SQLite compares")
            self._surround(column, by_value(column, scope))
            if column.kind == "name" and not has_alias:  # the collation would become a part of its name
                name = _PART_OF_NAME.findall(self._written(column))[-1]
                self._endings.append((column.end, column.end, f" AS {name}"))

    def _distinct_argument(self, call: Node, scope: Scope) -> None:
        is_distinct = at(call.parts[0].parts, 0).word == "distinct"
        for each, inner in scope.arguments(call)[:1] if is_distinct else ():
            if is_json(each, inner):
                self._surround(each, equality_key(each, inner) if call.text == "count" else by_value(each, inner))

    def _group_json(self, nodes: list[Node], place: int, scope: Scope) -> None:
        """Put equal JSON values into one group or partition, for the BY at a place."""
        select = max((each for each in range(place) if nodes[each].word == "select"), default=0)
        for term, *rest in items(nodes[place + 1 :], "order", *_AFTER_ORDER):
            if at(rest, 0).word:  # a condition
                continue
            if is_json(term, scope):
                self._surround(term, equality_key(term, scope))
            elif term.kind == "number":
                self._group_by_position(term, *_sorted_columns(term, nodes[select:], scope)[0])

    def _group_by_position(self, term: Node, column: Node, scope: Scope) -> None:
        if not is_json(column, scope):
            return
        if column.kind == "name":
            self.edits.append((term.start, term.end, equality_key(column, scope).format(self._written(column))))
        else:
            self._surround(column, by_value(column, scope))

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
                self._refuse_classes(term[:1], int)  # PostgreSQL takes it for a column's position
            if has_distance and at(nodes, place - 1).word == "order":
                self._refuse(term[0], scope, _NO_ARITHMETIC, "a frame's distance")
        if at(nodes, place - 1).word == "order":
            self._order(nodes, terms, scope)
        else:
            self._group_json(nodes, place, scope)

    def _order(self, nodes: list[Node], terms: list[list[Node]], scope: Scope) -> None:
        for term in terms:
            words = {each.word for each in term}
            sorted_by = _sorted_columns(term[0], nodes, scope)
            source = sorted_by[0][0]
            is_operand = not at(term, 1).word or at(term, 1).word in {"asc", "desc", "nulls"}
            if is_operand and not self._is_compiled(term[0]):
                self._sort(term[0], sorted_by, is_compound=_is_compound(nodes))
            if "nulls" not in words and not (is_operand and self._is_required(source, scope)):
                self.edits.append((term[-1].end, term[-1].end, " NULLS FIRST" if "desc" in words else " NULLS LAST"))

    def _sort(self, term: Node, sorted_by: list[Operand], *, is_compound: bool) -> None:
        for each, scope in sorted_by:
            self._refuse(each, scope, _NO_ORDER, "an order")
        self._compare_constants(sorted_by, is_sorted=True)
        if not any(self._is_collated(*each) for each in sorted_by):
            return
        source = sorted_by[0][0]
        if is_compound or (term.kind == "number" and source.kind != "name"):
            raise refused(
                self._sql, "the order of a union or of a position, in which SQLite sorts text by code points"
            )
        if term is not source and source.kind == "name":
            self.edits.append((term.start, term.end, f"{EN_US}({self._written(source)})"))
        else:
            self._sort_by_key(term)

    def _written(self, name: Node) -> str:
        if not name.is_implied:
            return self._sql[name.start : name.end]
        parts = [each for each in (name.qualifier, name.text) if not each.startswith("(")]
        return ".".join(map(quoted, parts)).replace("%", self._percent)

    def _is_required(self, node: Node, scope: Scope) -> bool:
        """Return whether an operand is a column without NULL, whose order then needs no further words."""
        if not scope.is_column(node) or self._has_outer_join:
            return False
        fields = scope.fields(node)
        return bool(fields) and not any(each.null or each.generated for each in fields)

    # ---- values

    def _use(self, node: Node, scope: Scope, use: Use) -> None:
        kind = kind_of(use.field)
        if is_float(use.field):
            self._as_float(node, scope)
        for leaf in scope.leaves(node):
            if leaf.kind == "parameter":
                self.parameters[leaf.key].uses.append(use)
                self._refuse_classes([leaf], *_CLASSES["binary"] if kind == "text" else ())
            elif leaf.kind == "blob":
                self._blobs -= {leaf} if kind != "text" else set()  # PostgreSQL would reject it
            elif (self._defines and kind == "numeric") or (use.is_converted and not _is_long(leaf)):
                continue  # the column converts it, also in the ORM's own definitions, which quote a decimal
            elif leaf.kind == "string" or use.is_assigned or _is_long(leaf):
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
            self._refuse_classes(set(scope.terms(value)).difference(scope.leaves(value)), float)
        if kind_of(field) == "text":
            self._refuse_classes(scope.leaves(value), datetime, time, timedelta)
        sources = [] if value.kind == "number" or self._is_compiled(value) else scope.fields(value)
        if (template := stored_by(field)) and _may_not_fit(value, template, scope):
            if not value.is_implied:
                rounding = numbers.rounding(value, scope) if kind_of(field) == "integer" else "{}"
                self._stored.append((value, template.replace("{}", rounding)))
            elif any(_is_wider(stored_by(each), template) for each in sources if kind_of(each) != "other"):
                raise refused(
                    self._sql, f"a * that fills {field.name} from a wider column, which SQLite does not check"
                )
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
    return [_with_bits(nodes, each) for each in places if at(nodes, each).is_operand or at(nodes, each).word == "~"]


def _with_bits(nodes: list[Node], place: int) -> Node:
    """Return an operand, or a group that stands for the operation on bits of which it is a part."""
    around = nodes[max(place - 1, 0) : place + 2]
    operators = [each for each in around if each.word in BITWISE]
    return Node("group", "", nodes[place].start, nodes[place].end, operators) if operators else nodes[place]


def _members(node: Node, scope: Scope) -> list[Operand]:
    """Return the values of a list or of a subquery, or else the operand itself."""
    return scope.passed_on(node) if node.kind == "group" else [(node, scope)]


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
    if scope.is_column(value):
        return any(stored_by(each) != template for each in scope.fields(value))
    if value.kind == "chain" and template.endswith(" 64)") and scope.kinds(value) == {"integer"}:
        is_whole = all(
            each.kind == "number" or (each.kind == "name" and scope.fields(each)) for each in value.parts[::2]
        )
        return not is_whole or bool(numbers.overflowing(value, scope))
    return value.is_operand and value.kind not in _CONSTANT


def _is_wider(source: str, target: str) -> bool:
    """Return whether a column with one template of ``stored_by`` can hold more than a column with another."""
    sizes = [[int(each) for each in re.findall(r" (\d+)", template)] for template in (source, target)]
    return not source or (source.partition("(")[0] == target.partition("(")[0] and sizes[0] > sizes[1])


def _names_table(node: Node, before: Node, scope: Scope) -> bool:
    """Return whether a call is a table's name before its columns, as in `REFERENCES log (id)`."""
    is_declared = before.text in {"as", "exists", "references", "view"} and before.kind != "string"
    return node.kind == "call" and (is_declared or bool(node.qualifier) or scope.is_source(node))


def _is_compound(nodes: list[Node]) -> bool:
    return any(each.word in COMPOUNDS for each in nodes)


def _is_constant_or_column(node: Node, scope: Scope) -> bool:
    return node.kind == "number" or (scope.is_column(node) and len(scope.kinds(node)) == 1)


def _is_long(node: Node) -> bool:
    is_decimal = node.kind == "number" and re.fullmatch(r"-?\d*\.?\d*([eE][-+]?\d{1,4})?", node.text)
    return bool(is_decimal) and numbers.is_long(Decimal(node.text))


def _places(node: Node, scope: Scope) -> int | None:
    """Return the places of a column of decimals that a float holds exactly, and None for any other operand."""
    fields = [column_field(each) for each in scope.fields(node)] if node.kind == "name" else []
    if fields and all(kind_of(each) == "numeric" and (each.max_digits or 16) <= 15 for each in fields):
        return int(max(each.decimal_places for each in fields))
    return None


def _begins_frame(nodes: list[Node], place: int) -> bool:
    return nodes[place].kind == "name" and nodes[place].text in _FRAMES and nodes[place - 1].word != ","


def _sorted_columns(term: Node, nodes: list[Node], scope: Scope) -> list[Operand]:
    """Return the result column that a term of ORDER BY names, in each SELECT of a union, or else the term."""
    names = scope.names(nodes)
    place = len(names)
    if term.kind == "number" and term.text.isdigit():
        place = int(term.text) - 1
    elif term.kind == "name" and not term.qualifier and term.text in names:
        place = names.index(term.text)
    found = [row[place] for row in scope.results(nodes) if 0 <= place < min(len(row), len(names))]
    is_itself = len(found) == 1 and term.kind == found[0][0].kind == "name" and found[0][0].text == term.text
    return (
        found
        if found and not (is_itself and scope.in_tables(term) == scope.in_tables(found[0][0]))
        else [(term, scope)]
    )


def _needs_conversion(source: Any, target: Any) -> bool:
    """Return whether PostgreSQL rounds or converts a field's values on their way into another's column."""
    kinds = kind_of(source), kind_of(target)
    if kinds == ("numeric", "numeric"):
        return target.decimal_places is not None and (source.decimal_places or 0) > target.decimal_places
    if kinds[1] == "text":
        return kinds[0] in _NO_TEXT - {"json", "array", "inet"}
    return kinds in _CONVERTED
