"""The differences from PostgreSQL that the manual lists, each with a rule that recognizes it."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace
from datetime import timedelta
from decimal import Decimal
from functools import cached_property
from typing import Any
from unittest.mock import patch

from django.core.exceptions import EmptyResultSet, FieldError, ObjectDoesNotExist, ValidationError
from django.db import DataError, IntegrityError, NotSupportedError, OperationalError, ProgrammingError, connection
from django.db.models import Aggregate, CharField, FloatField, Func, lookups
from django.db.models.sql.where import WhereNode

from .databases import Answer
from .grammar import GUARDED, Tree


@dataclass
class Difference:
    """A case whose answers differ."""

    tree: Tree
    expected: Answer
    seen: Answer
    answers: Callable[[str], tuple[Answer, Answer]]
    """Runs other code on the same rows, on PostgreSQL and here."""
    on_postgresql: Callable[[AbstractContextManager[Any]], Answer]
    """Runs the case on PostgreSQL again, within a context that changes how it is asked."""
    version: int
    """PostgreSQL's major version."""

    def vanishes_with(self, change: AbstractContextManager[Any]) -> bool:
        """Return whether PostgreSQL gives our answer once the suspected cause of the difference is removed."""
        again = replace(self, expected=self.on_postgresql(change))
        if again.expected == self.expected:
            return False
        return again.expected == self.seen or _has_close_floats(again) or _equal_decimals(again)

    @cached_property
    def parts(self) -> list[tuple[Tree, Answer, Answer]]:
        """Each expression in the case, with its values for all rows on PostgreSQL and here."""
        found = []
        expressions = (each for each in self.tree.walk() if each.is_expression or each.symbol == "any.expression")
        for part in {each.code: each for each in expressions}.values():
            code = f"ExpressionWrapper({part.code}, BooleanField())" if part.symbol == "cond" else part.code
            if "parent__" in code:  # PostgreSQL may compute it for the rows that are nobody's parent, too
                own = code.replace("parent__", "")
                found.append((part, *self.answers(f"Item.objects.values_list({own}, flat=True)")))
            found.append((part, *self.answers(f"Item.objects.order_by('id').values_list({code}, flat=True)")))
        return found

    def fails_both_ways(self) -> bool:
        """Return whether the case is an update that fails on both databases, for each row alone in the same way."""
        found = re.match(
            r"\(?(Item\.objects(?:\.filter\(.*\))?)(\.update\(.*?\))(?:, \[Item\.objects\.filter\(.*)?$",
            self.tree.code,
        )
        if found is None:
            return False
        singly = [self.answers(f"{found[1]}.filter(id={row}){found[2]}") for row in range(1, 13)]
        return all(type(expected.error) is type(seen.error) for expected, seen in singly)

    def fails_for_other_rows(self) -> bool:
        """Return whether the case is an update of no row, which without its filter fails on both databases."""
        found = re.fullmatch(r"Item\.objects\.filter\(.*\)(\.update\(.*\))", self.tree.code)
        counts = [each.value["result"] for each in (self.expected, self.seen) if found and each.error is None]
        if counts != [0]:
            return False
        return all(isinstance(each.error, DataError) for each in self.answers(f"Item.objects{found[1]}"))

    def differs_only(self, accept: Callable[[Any, Any], bool]) -> bool:
        """Return whether both answers have one shape, and each pair of values is equal or accepted."""
        return differs_only(self.expected, self.seen, accept)


def differs_only(expected: Answer, seen: Answer, accept: Callable[[Any, Any], bool]) -> bool:
    if expected.error or seen.error:
        return False
    return all(repr(left) == repr(right) or accept(left, right) for left, right in _pairs(expected.value, seen.value))


def _pairs(left: Any, right: Any) -> Iterator[tuple[Any, Any]]:
    if isinstance(left, dict) and isinstance(right, dict) and list(left) == list(right):
        left, right = list(left.values()), list(right.values())
    if isinstance(left, list) and isinstance(right, list) and len(left) == len(right):
        for pair in zip(left, right, strict=True):
            yield from _pairs(*pair)
    else:
        yield left, right


Rule = Callable[[Difference], bool]
RULES: dict[str, Rule] = {}
"""For the first cell of a row in the table of docs/postgresql.md, the rule that recognizes the difference."""


def listed(name: str) -> Callable[[Rule], Rule]:
    """Accept the differences that the decorated rule recognizes."""
    return lambda rule: RULES.setdefault(name, rule)


DEPEND_ON_PLAN = ("Of equal decimals with different places", "The last digits of a float")
"""The differences that depend on the order of the rows. No other one excuses a value that a shortcut changes."""

REFUSALS = {
    "with a filter in a frame that begins after": "in a window frame that begins after the current row",
    r"Extract\(\.\.\., '(?!(epoch|(iso_)?(year|week_day)|quarter|month|week|day|hour|minute|second)')": (
        "`Extract` of a part that has no class in Django"
    ),
    "a part or the text of a computed duration": "The parts or the text of a summed or scaled duration",
    "a cast from text to duration": "a cast from text to a duration",
    "(date|time|timestamp|duration) [-+] text ": "even an implicit one",
    "the operator (&|[|]|#|<<|>>) on (decimals|floats)": "A bitwise operator on a decimal or float",
    r"(MD5|SHA\d+|StringAgg) on the type binary": "`StringAgg` and the hash functions of bytes",
    "(Sum|Avg|TruncTime) on the type time ": "`Sum`, `Avg` and `TruncTime` of a time of day",
    r"the operator \S+ on (JSON or arrays|the type binary)": "An operator on JSON, arrays or bytes",
    "a choice between arrays of different types": "A choice between arrays of different types",
    "SearchHeadline on the type json": "`SearchHeadline` of JSON",
    "inet [-+] |[-+] inet": "arithmetic on IP addresses",
    r"\btime [*/] |[*] time |duration - time ": "A time of day in the place of a duration",
    "cannot have a collating element": "collating elements",
    "cannot have this form: look-behind requires fixed-width": "a lookbehind of varying length",
    "cannot have a back reference while it ignores case": "a back reference that ignores case",
}
"""For a pattern in the message of a refusal, its words under "What is refused" in docs/postgresql.md."""

_REJECTED_BY_SQLITE = re.compile(r"misuse of (aggregate|window function)")
_NO_CHARACTER = re.compile("null character not permitted|requested character|is not the number of a character")


def is_listed_refusal(error: Exception | None) -> bool:
    return isinstance(error, NotSupportedError) and any(re.search(each, str(error)) for each in REFUSALS)


def _is_bad_value(error: Exception | None) -> bool:
    """Return whether an error refuses a value. For Chr, both databases raise OperationalError."""
    if isinstance(error, OperationalError):
        return bool(_NO_CHARACTER.search(str(error)))
    return isinstance(error, DataError)


def _is_crash(error: Exception | None) -> bool:
    """Return whether an error is an accident, such as a Python exception or malformed SQL."""
    if isinstance(error, OperationalError):
        return not (_REJECTED_BY_SQLITE.search(str(error)) or _is_bad_value(error))
    return not isinstance(error, DataError | IntegrityError | NotSupportedError | ObjectDoesNotExist | None)


def _has_two_mistakes(difference: Difference) -> bool:
    """Return whether a constant search query is refused here, before Django finds the case's other mistake."""
    is_malformed = "syntax error in tsquery" in str(difference.seen.error)
    return is_malformed and isinstance(difference.expected.error, FieldError)


def listed_kind(difference: Difference) -> str | None:
    """Return the name of the listed difference that explains a case, if there is one."""
    error = difference.seen.error
    is_crash = _is_crash(error) and not _has_two_mistakes(difference)
    if is_crash or (isinstance(error, NotSupportedError) and not _invalid_on_postgresql(difference)):
        return None
    return next((name for name, rule in RULES.items() if rule(difference)), None)


@contextmanager
def _written_joins() -> Iterator[None]:
    with connection.cursor() as cursor:
        cursor.execute("SET LOCAL join_collapse_limit = 1")
    yield


@contextmanager
def _weekdays_in_parentheses() -> Iterator[None]:
    original = connection.ops.date_extract_sql

    def extract(*arguments: Any) -> tuple[str, Any]:
        sql, params = original(*arguments)
        return f"({sql})", params

    with patch.object(connection.ops, "date_extract_sql", extract):
        yield


@contextmanager
def _ids_of_64_bits() -> Iterator[None]:
    ranges = connection.ops.integer_field_ranges
    with patch.dict(ranges, AutoField=ranges["BigAutoField"]):
        yield


def _known_conditions_sent() -> AbstractContextManager[Any]:
    def as_postgresql(node: Any, compiler: Any, database: Any) -> Any:
        try:
            return node.as_sql(compiler, database)
        except EmptyResultSet:
            return "FALSE", []

    return patch.object(WhereNode, "as_postgresql", as_postgresql, create=True)


def _exact_aggregates() -> AbstractContextManager[Any]:
    def as_postgresql(node: Any, compiler: Any, database: Any) -> Any:
        source, *others = node.get_source_expressions()
        if node.name in {"Sum", "Avg", "StdDev", "Variance"} and isinstance(source.output_field, FloatField):
            node = node.copy()
            node.set_source_expressions([Func(source, template="(%(expressions)s)::text::numeric"), *others])
        return node.as_sql(compiler, database)

    return patch.object(Aggregate, "as_postgresql", as_postgresql, create=True)


@contextmanager
def _powers_of_postgresql_15() -> Iterator[None]:
    with connection.cursor() as cursor:
        cursor.execute("""
            CREATE FUNCTION public.power(base numeric, exponent numeric) RETURNS numeric IMMUTABLE RETURN CASE
                WHEN exponent <> round(exponent) THEN pg_catalog.power(base, exponent)
                ELSE round(pg_catalog.power(round(base, 1000), exponent), greatest(16, scale(base)))
            END;
            CREATE OPERATOR public.^ (FUNCTION = public.power, LEFTARG = numeric, RIGHTARG = numeric);
            SET LOCAL search_path = public, pg_catalog
        """)
    yield


@listed("Whole powers of decimals")
def _places_of_powers(difference: Difference) -> bool:
    has_power = "Power(" in difference.tree.code or " ** " in difference.tree.code
    return has_power and difference.vanishes_with(_powers_of_postgresql_15())


@listed("Casting JSON's `null`")
def _casts_json_null(difference: Difference) -> bool:
    error = difference.seen.error
    return difference.version >= 18 and isinstance(error, DataError) and "cannot cast jsonb null" in str(error)


@listed("Headlines are PostgreSQL 15's")
def _other_headlines(difference: Difference) -> bool:
    if difference.version == 15 or "SearchHeadline(" not in difference.tree.code:
        return False
    # With its whole text in the place of each headline, the rest of the answer must be equal.
    whole = "(lambda text, *_, **__: Cast(text, TextField()))("
    expected, seen = difference.answers(difference.tree.code.replace("SearchHeadline(", whole))
    are_texts = difference.differs_only(lambda left, right: isinstance(left, str) and isinstance(right, str))
    return are_texts and expected == seen and seen.error is None


@listed("Queries that PostgreSQL rejects")
def _invalid_on_postgresql(difference: Difference) -> bool:
    """PostgreSQL finds no function, operator or cast for the types, or rejects the grouping or the frame."""
    error, ours = difference.expected.error, difference.seen.error
    if error is None and isinstance(ours, NotSupportedError):  # Django sends no query whose filter it knows is false
        if re.search(r"Extract\w+ on the type time ", str(ours)):  # PostgreSQL checks the unit only beside a value
            return all(row == [None] for row in difference.expected.value)
        theirs = difference.on_postgresql(_known_conditions_sent()).error
        lacks_it = isinstance(theirs, ProgrammingError) and re.search("(function|operator).* not exist", str(theirs))
        if lacks_it and re.search(" on the type |PostgreSQL lacks it", str(ours)):  # both object to an operand's type
            return True
        errors = ((expected.error, seen.error) for _, expected, seen in difference.parts)
        return any(isinstance(theirs, ProgrammingError) and str(seen) == str(ours) for theirs, seen in errors)
    without_digits = isinstance(error, DataError) and 'for type integer: "none"' in str(error)  # numeric(None, None)
    in_django = isinstance(error, TypeError) and "'tuple' object" in str(error)  # iexact with a JSON key, in 5.2
    return without_digits or in_django or isinstance(error, ProgrammingError | NotSupportedError)


def _is_beyond_pythons_years(answer: Answer) -> bool:
    """Return whether PostgreSQL has computed a time that psycopg cannot read."""
    return isinstance(answer.error, DataError) and bool(re.search(r"too (large|small) \(", str(answer.error)))


@listed("Values that SQLite cannot hold")
def _beyond_sqlite(difference: Difference) -> bool:
    error = difference.seen.error
    if isinstance(error, DataError) and ", because SQLite " in str(error):
        return True
    if isinstance(error, DataError) and "the year must be from 1 to 9999" in str(error):
        aliases = re.findall(r"\.(?:alias|annotate)\(x=(.*?)\)\.[a-z]", difference.tree.code)
        answers = [difference.answers(f"Item.objects.values_list({each})")[0] for each in aliases]
        return any(map(_is_beyond_pythons_years, [*answers, *(expected for _, expected, _ in difference.parts)]))
    in_array = re.search(r"ArrayAgg\(|ArraySubquery\(", difference.tree.code)
    return bool(in_array) and difference.differs_only(
        lambda left, right: (
            isinstance(left, Decimal) and isinstance(right, Decimal) and f"{left:.14e}" == f"{right:.14e}"
        )
    )


@listed("Of equal decimals with different places")
def _equal_decimals(difference: Difference) -> bool:
    merges = re.search(r"union\(|intersection\(|difference\(|distinct|values\(k=|M(ax|in)\(", difference.tree.code)

    def are_equal(left: Any, right: Any) -> bool:
        if left == right and {type(left), type(right)} == {int, float} and "data" in difference.tree.code:
            # Numbers in JSON count only if PostgreSQL has our spelling in another row.
            return any(repr(right) in map(repr, expected.value or ()) for _, expected, _ in difference.parts)
        return type(left) is type(right) is Decimal and left == right

    return bool(merges) and difference.differs_only(are_equal)


def _same_in_a_wider_type(left: Any, right: Any) -> bool:
    without_additions = str(right).removesuffix("+00:00")
    as_moment = str(left) in {without_additions, without_additions.removesuffix(" 00:00:00")}
    return as_moment or (type(left) is not type(right) and left == right)


class _Repeating(list[Any]):
    """A stand-in for the set with which Django removes a list's equal values."""

    def discard(self, value: Any) -> None:
        self[:] = [each for each in self if each is not value]


@listed("Slips in Django's SQL for PostgreSQL")
def _slips(difference: Difference) -> bool:
    """Django writes the day of the week as `EXTRACT(...) + 1` without parentheses, casts the values of bulk_update(),
    which cuts a long text, selects 0 for a condition that it knows to be false, and takes True in a list for 1.
    """
    code = difference.tree.code
    if "ExtractWeekDay(" in code and difference.vanishes_with(_weekdays_in_parentheses()):
        return True
    if "bulk_update(" in code and "value too long" in str(difference.seen.error):
        return difference.vanishes_with(patch.object(CharField, "cast_db_type", return_value="varchar"))
    if re.search(r"data\w*__in", code) and difference.vanishes_with(patch.object(lookups, "OrderedSet", _Repeating)):
        return True
    no_positions = re.sub(r"(Value\(\d+\))(?=\.(?:asc|desc)\()", r"Cast(\1, BigIntegerField())", code)
    if no_positions != code and difference.answers(no_positions)[0] == difference.seen:
        return True  # PostgreSQL takes a constant in ORDER BY for the position of a column
    in_window = "Window(" in code and "id__in=[]" in code  # Django selects 0 in place of the whole window
    if in_window and difference.answers(code.replace("id__in=[]", "id__in=[-1]"))[0] == difference.seen:
        return True
    drops_a_part = re.search(r"Case\(|union\(", code) and re.search(r"id__in=\[\]|none\(\)", code)
    if drops_a_part and difference.differs_only(_same_in_a_wider_type):
        return True
    nothing = {"False", "datetime.timedelta(0)"} if "Window(" in code and "id__in=[]" in code else {"False"}
    return difference.differs_only(lambda left, right: repr(left) == "0" and repr(right) in nothing)


def _has_close_floats(difference: Difference) -> bool:
    def is_long_or_negative_zero(value: Decimal) -> bool:
        return len(str(value)) > 25 or str(value) == "-0"

    def close(left: Any, right: Any) -> bool:
        if type(left) is type(right) is timedelta and re.search(r"Avg\(|[*/] ", difference.tree.code):
            return abs(left - right) <= max(timedelta(microseconds=1), abs(left) * 1e-15)
        if type(left) is type(right) is Decimal and Decimal(float(left)) == left and is_long_or_negative_zero(left):
            left, right = float(left), float(right)  # Django has made a Decimal of a float
        if (
            type(left) is type(right) is int
            and abs(left) > 2**52
            and re.search(r"(Ceil|Floor)\(", difference.tree.code)
        ):
            left, right = float(left), float(right)  # these return floats, of which Django makes integers
        # A variance subtracts large sums, which magnifies their last digits.
        tolerance = 1e-9 if re.search(r"StdDev\(|Variance\(", difference.tree.code) else 1e-13
        # Seconds of opposite signs cancel out, and leave the last digits of their terms.
        rest = (
            1e-8 if re.search(r"(Sum|Avg)\(", difference.tree.code) and "part('epoch'" in difference.tree.code else 0
        )
        return type(left) is type(right) is float and math.isclose(left, right, rel_tol=tolerance, abs_tol=rest)

    return difference.differs_only(close)


@listed("The last digits of a float")
def _last_digits(difference: Difference) -> bool:
    if _has_close_floats(difference):
        return True
    # PostgreSQL's sum can overflow, or keep the rounding errors of large terms that cancel out.
    error = difference.expected.error
    may_be_inexact = error is None or "out of range: overflow" in str(error)
    return may_be_inexact and difference.seen.error is None and difference.vanishes_with(_exact_aggregates())


@listed("`Now()` counts milliseconds, and an automatic id has 64 bits")
def _wide_ids(difference: Difference) -> bool:
    """Django drops a comparison with a number beyond a field's range, and with it the test for NULL."""
    beyond = re.search(r"(id|parent)(__exact|__[gl]te?)?=(3000000000|-?2\*\*[0-9]+)", difference.tree.code)
    return bool(beyond) and difference.vanishes_with(_ids_of_64_bits())


def _has_constant_null(difference: Difference) -> bool:
    """Return whether a case has a missing key of a constant. PostgreSQL then skips the operands beside that NULL."""
    keys = (each for part, each, _ in difference.parts if re.match(r"Key\w*Transform\('\w+', Value\(", part.code))
    return any(each.error is None and set(each.value) == {None} for each in keys)


@listed("Errors in values that the answer does not need")
def _order_of_evaluation(difference: Difference) -> bool:
    """Only one database raises DataError, and some part of the case raises it on both when it runs for all rows.

    A plain selection has no plan to choose, so there an error here must also be PostgreSQL's. This keeps a guard
    from raising in a branch that Case does not take. PostgreSQL itself computes constants in advance.
    """
    errors = [answer.error for answer in (difference.expected, difference.seen) if answer.error]
    if _has_two_mistakes(difference):
        return True
    if not any(map(_is_bad_value, errors)):
        return False
    if difference.tree.symbol == GUARDED:  # only PostgreSQL may test a guard too late, as one on another table
        return difference.seen.error is None
    if isinstance(difference.expected.error, ValidationError):  # Django may reject a later row than we do
        with patch(
            "django_raftsqlite.backend.postgresql.compiler.assigned", lambda _field, value, _connection: value
        ):
            if isinstance(difference.answers(difference.tree.code)[1].error, ValidationError):
                return True
    if difference.seen.error is None and difference.on_postgresql(_written_joins()) == difference.seen:
        return True
    if (difference.seen.error is None or "id__in=[]" in difference.tree.code) and difference.fails_for_other_rows():
        return True
    if {type(error) for error in errors} == {DataError, IntegrityError} and difference.fails_both_ways():
        return True
    planned = (
        "filter",
        "exclude",
        "Subquery",
        "Q(",
        "Window(",
        "[:",
        "[2:",
        "[7:",
        "count()",
        "exists()",
        "distinct",
    )
    is_planned = any(word in difference.tree.code for word in planned)
    if difference.expected.error is None and not (is_planned or _has_constant_null(difference)):
        return False
    return any(_is_bad_value(expected.error) and _is_bad_value(seen.error) for _, expected, seen in difference.parts)
