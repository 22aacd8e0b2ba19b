"""The table of types and operations: what this backend does with each of Django's expressions, for each type.

The compiler, ``raft copy`` and ``raft compatibility`` obey it, and the tests compare each cell with PostgreSQL. It
names Django's classes without importing them, since some need psycopg, and some exist only in newer releases.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from datetime import timedelta
from enum import Enum
from typing import Any, Final, NamedTuple
from uuid import UUID

from django.utils.dateparse import parse_date, parse_datetime, parse_time


class Mark(Enum):
    """What happens to an operation on one type."""

    TRANSLATE = "translate"
    """A translation writes the SQL. If none does, the operation is refused."""
    SAME = "same"
    """Django's SQL for SQLite gives PostgreSQL's answer, so no translation is asked."""
    REFUSE = "refuse"
    """PostgreSQL lacks the operation, or its answer is not known here."""


class Kind(NamedTuple):
    """A type of PostgreSQL, in all of its sizes.

    - ``fields`` are the internal types of Django's fields.
    - ``columns`` are the first words of PostgreSQL's names for it.
    - ``parse`` reads a value that SQLite has stored. With None, the value needs no parsing or depends on its field.
    """

    fields: str = ""
    columns: str = ""
    parse: Callable[[Any], Any] | None = None


KINDS: Final = {
    "integer": Kind(
        "SmallIntegerField PositiveSmallIntegerField SmallAutoField IntegerField PositiveIntegerField AutoField "
        "BigIntegerField PositiveBigIntegerField BigAutoField",
        "smallint integer int bigint smallserial serial bigserial",
    ),
    "numeric": Kind("DecimalField", "numeric decimal"),
    "float": Kind("FloatField", "real double float"),
    "text": Kind("CharField TextField SlugField FileField FilePathField", "text varchar char character citext"),
    "boolean": Kind("BooleanField", "boolean"),
    "binary": Kind("BinaryField", "bytea"),
    "uuid": Kind("UUIDField", "uuid", UUID),
    "inet": Kind("GenericIPAddressField", "inet"),
    "date": Kind("DateField", "date", parse_date),
    "datetime": Kind("DateTimeField", "timestamp", parse_datetime),
    "timestamp": Kind(),  # a datetime without a time zone, which only expressions give
    "time": Kind("TimeField", "time", parse_time),
    "duration": Kind("DurationField", "interval", lambda number: timedelta(microseconds=number)),
    "json": Kind("JSONField", "json jsonb", json.loads),
    "array": Kind(),  # an ArrayField of any other kind
}
"""The types. Any other, such as that of a project's own SQL, is not known, so the table refuses nothing for it."""


class Row(NamedTuple):
    """An operation's mark for each kind of its first operand. ``only`` is the mark if all kinds have the same."""

    marks: Mapping[str, Mark]
    only: Mark | None


def _row(translate: str = "", same: str = "") -> Row:
    """Return the row that refuses all kinds but the named ones."""
    marks = {
        **dict.fromkeys(KINDS, Mark.REFUSE),
        **dict.fromkeys(same.split(), Mark.SAME),
        **dict.fromkeys(translate.split(), Mark.TRANSLATE),
    }
    first, *others = set(marks.values())
    return Row(marks, None if others else first)


def _rows(*groups: tuple[Row | None, str]) -> dict[str, Row | None]:
    return {name: row for row, names in groups for name in names.split()}


_ALL: Final = " ".join(KINDS)
_NUMBERS: Final = "integer numeric float"
_MOMENTS: Final = "date datetime timestamp"
_TRANSLATED: Final = _row(translate=_ALL)
_SAME: Final = _row(same=_ALL)
_REFUSED: Final = _row()
_BASE: Final = None
"""Stands for the row of a class from which projects make their own SQL."""

AS_TEXT: Final = _row(
    translate="numeric float boolean binary uuid inet datetime timestamp time duration json array",
    same="integer text date",
)
"""Turning a value into text. Where that needs a translation, a project's own SQL may not do it."""
COPY: Final = _row(
    translate="numeric float text boolean binary uuid inet date datetime timestamp time duration json array",
    same="integer",
)
"""``raft copy`` between SQLite and PostgreSQL."""
SWITCH: Final = _row(
    translate="integer numeric text uuid inet date datetime timestamp time duration json array",
    same="float boolean binary",
)
"""``raft compatibility``, which checks or rewrites what the SQLite setup has stored."""

MODELS: Final = _rows(
    (_BASE, "Expression Func Transform Aggregate Lookup BuiltinLookup PatternLookup YearLookup RawSQL"),
    (_BASE, "BitAggregate LagLeadFunction TruncBase HasKeyLookup"),
    (_REFUSED, "PostgresOperatorLookup"),
    # The parts of a query
    (_SAME, "Col ColPairs Star Tuple ExpressionList ExpressionWrapper NegatedExpression When Exists"),
    (_SAME, "DatabaseDefault IndexExpression WindowFrame RowRange ValueRange JSONNull"),
    (_SAME, "AggregateFilter StringAggDelimiter"),
    (_TRANSLATED, "Value Ref PositionRef OrderBy OrderByList AggregateOrderBy Window Subquery"),
    (_TRANSLATED, "Query AggregateQuery DeleteQuery InsertQuery UpdateQuery"),
    # Comparisons
    (_TRANSLATED, "Exact In Range GreaterThan GreaterThanOrEqual LessThan LessThanOrEqual"),
    (_TRANSLATED, "IntegerFieldExact IntegerGreaterThan IntegerGreaterThanOrEqual"),
    (_TRANSLATED, "IntegerLessThan IntegerLessThanOrEqual YearExact YearGt YearGte YearLt YearLte"),
    (_TRANSLATED, "RelatedExact RelatedIn RelatedGreaterThan RelatedGreaterThanOrEqual"),
    (_TRANSLATED, "RelatedLessThan RelatedLessThanOrEqual TupleExact TupleIn TupleGreaterThan"),
    (_TRANSLATED, "TupleGreaterThanOrEqual TupleLessThan TupleLessThanOrEqual"),
    (_SAME, "IsNull RelatedIsNull TupleIsNull"),
    # Patterns, which take any value as text
    (_TRANSLATED, "IExact Contains IContains StartsWith IStartsWith EndsWith IEndsWith Regex IRegex"),
    (_TRANSLATED, "UUIDIExact UUIDContains UUIDIContains UUIDStartsWith UUIDIStartsWith UUIDEndsWith UUIDIEndsWith"),
    # Choices and conversions
    (_TRANSLATED, "Case Cast Coalesce Greatest Least NullIf"),
    # Numbers
    (_TRANSLATED, "CombinedExpression DurationExpression TemporalSubtraction"),
    (_row(translate="integer numeric", same="float"), "Abs"),
    (_row(translate=_NUMBERS), "Ceil Floor Round Sign Mod Power Sqrt Exp Ln Log"),
    (_row(translate=_NUMBERS), "ACos ASin ATan ATan2 Cos Cot Sin Tan Degrees Radians"),
    (_SAME, "Pi Random UUID4 UUID7"),
    # Text
    (_row(translate="text"), "Lower Upper Left Right LPad RPad Ord Replace Collate"),
    (_row(translate="text binary"), "Substr"),
    (_row(translate="integer"), "Chr"),
    (_row(same="text"), "Trim LTrim RTrim Repeat Reverse StrIndex MD5 SHA1 SHA224 SHA256 SHA384 SHA512"),
    (_row(same="text binary"), "Length"),
    (_SAME, "Concat"),  # its only operand is a ConcatPair
    (_TRANSLATED, "ConcatPair"),
    # Times
    (_TRANSLATED, "Now"),
    (_row(translate=f"{_MOMENTS} time duration"), "Extract"),
    (_row(translate="datetime timestamp time duration"), "ExtractHour ExtractMinute ExtractSecond"),
    (_row(translate=f"{_MOMENTS} duration"), "ExtractDay"),
    (_row(translate=_MOMENTS), "ExtractYear ExtractIsoYear ExtractQuarter ExtractMonth ExtractWeek"),
    (_row(translate=_MOMENTS), "ExtractWeekDay ExtractIsoWeekDay"),
    (_row(translate=f"{_MOMENTS} time"), "Trunc"),
    (_row(translate="datetime timestamp time"), "TruncHour TruncMinute TruncSecond"),
    (_row(translate="datetime timestamp"), "TruncTime"),
    (_row(translate=_MOMENTS), "TruncYear TruncQuarter TruncMonth TruncWeek TruncDay TruncDate"),
    # JSON
    (_TRANSLATED, "JSONArray JSONObject"),
    (_row(translate="json text"), "KeyTransform KeyTextTransform DataContains ContainedBy"),
    (_row(translate="json text"), "HasKey HasKeys HasAnyKeys HasKeyOrArrayIndex"),
    (_TRANSLATED, "JSONExact JSONIn JSONIContains KeyTransformExact KeyTransformIn KeyTransformIsNull"),
    (_TRANSLATED, "KeyTransformGt KeyTransformGte KeyTransformLt KeyTransformLte KeyTransformIExact"),
    (_TRANSLATED, "KeyTransformIContains KeyTransformStartsWith KeyTransformIStartsWith KeyTransformEndsWith"),
    (_TRANSLATED, "KeyTransformIEndsWith KeyTransformRegex KeyTransformIRegex"),
    # Aggregates and windows
    (_row(translate="json", same=_ALL), "Count"),
    (_row(translate="integer numeric", same="float duration"), "Sum"),
    (_row(translate="integer numeric duration", same="float"), "Avg"),
    (_row(translate=_NUMBERS), "StdDev Variance"),
    (_row(translate="integer"), "BitAnd BitOr BitXor"),
    (_row(translate="text"), "StringAgg"),
    (_TRANSLATED, "AnyValue Min Max Lag Lead FirstValue LastValue NthValue"),
    (_SAME, "Rank DenseRank PercentRank CumeDist RowNumber Ntile"),
)
"""The classes of ``django.db.models``."""

CONTRIB: Final = _rows(
    (_BASE, "TrigramBase TrigramWordBase"),
    (_SAME, "ExclusionConstraintExpression"),
    (_TRANSLATED, "OpClass RandomUUID"),
    # Arrays and aggregates
    (_row(translate="array"), "ArrayExact ArrayInLookup ArrayContains ArrayContainedBy ArrayOverlap"),
    (_row(translate="array"), "ArrayLenTransform IndexTransform SliceTransform"),
    (_TRANSLATED, "ArraySubquery ArrayAgg JSONBAgg"),
    (_row(translate="integer"), "BitAnd BitOr BitXor"),
    (_row(translate="boolean"), "BoolAnd BoolOr"),
    (_row(translate="text"), "StringAgg"),
    # Search
    (_TRANSLATED, "SearchVector SearchConfig SearchRank SearchLookup SearchVectorExact"),
    (_TRANSLATED, "CombinedSearchVector CombinedSearchQuery"),
    (_SAME, "Lexeme CombinedLexeme"),
    (_row(translate="text"), "SearchQuery SearchHeadline Unaccent TrigramSimilarity TrigramDistance"),
    (_row(translate="text"), "TrigramSimilar TrigramWordSimilar TrigramStrictWordSimilar"),
    (_TRANSLATED, "TrigramWordSimilarity TrigramWordDistance TrigramStrictWordSimilarity TrigramStrictWordDistance"),
    # Statistics, hstore and ranges
    (_REFUSED, "TransactionNow StatAggregate Corr CovarPop RegrAvgX RegrAvgY RegrCount RegrIntercept RegrR2"),
    (_REFUSED, "RegrSlope RegrSXX RegrSXY RegrSYY"),
    (_REFUSED, "KeyTransform KeysTransform ValuesTransform HasKey HasKeys HasAnyKeys DataContains ContainedBy"),
    (_REFUSED, "Overlap RangeBoundary RangeContains RangeContainedBy DateTimeRangeContains AdjacentToLookup"),
    (_REFUSED, "FullyLessThan FullGreaterThan NotLessThan NotGreaterThan RangeStartsWith RangeEndsWith IsEmpty"),
    (_REFUSED, "LowerInclusive LowerInfinite UpperInclusive UpperInfinite"),
)
"""The classes of ``django.contrib.postgres``."""

OPERATIONS: Final = {"django.db.models.": MODELS, "django.contrib.postgres.": CONTRIB}
"""The rows of each package's classes."""
