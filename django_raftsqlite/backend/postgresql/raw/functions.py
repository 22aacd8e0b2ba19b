"""The functions that both databases have: the type of each result, and what a call needs to agree with PostgreSQL.

PostgreSQL cannot run any other of SQLite's functions. A test fails for a common one that has no place here.
"""

from __future__ import annotations

from typing import Any, Final

from django.db import models

INTEGER: Final[Any] = models.IntegerField(null=True)
BIG_INTEGER: Final[Any] = models.BigIntegerField(null=True)
TEXT: Final[Any] = models.TextField(null=True)
FLOAT: Final[Any] = models.FloatField(null=True)
DATE: Final[Any] = models.DateField(null=True)
DATETIME: Final[Any] = models.DateTimeField(null=True)
BOOLEAN: Final[Any] = models.BooleanField(null=True)
WHOLE: Final[Any] = models.BigIntegerField(null=True)
"""Stands for an integer of SQLite that is a decimal or a float on PostgreSQL, so that a division keeps its rest."""
FRACTION: Final[Any] = models.FloatField(null=True)
"""Stands for a constant that is a float here and a decimal on PostgreSQL."""
AVERAGE: Final[Any] = models.FloatField(null=True)
"""Stands for a statistic of integers, which is a decimal on PostgreSQL, but no exact one."""


def _names(text: str) -> frozenset[str]:
    return frozenset(text.split())


OF_FLOATS: Final = _names(
    "acos acosh asin asinh atan atan2 atanh cos cosh cot degrees exp ln log log10 pi pow power radians sin sinh sqrt "
    "tan tanh"
)
RESULTS: Final = {
    "date": DATE,
    "date_trunc": DATETIME,
    **dict.fromkeys(_names("array_to_string concat concat_ws format jsonb_typeof md5 string_agg unistr"), TEXT),
    **dict.fromkeys(OF_FLOATS | _names("cume_dist date_part percent_rank random"), FLOAT),
    **dict.fromkeys(_names("count dense_rank ntile rank row_number"), INTEGER),
    **dict.fromkeys(_names("char_length length levenshtein octet_length strpos"), INTEGER),
    **dict.fromkeys(_names("array_length array_position cardinality json_array_length jsonb_array_length"), INTEGER),
}
"""The functions whose result always has one type."""
STATISTICS: Final = _names("avg stddev_pop stddev_samp var_pop var_samp")
ROUNDING: Final = _names("ceil ceiling floor sign trunc")
"""The functions that give an integer for an integer here, and a float or a decimal on PostgreSQL."""
CHOOSING: Final = _names("abs coalesce max min nullif sum")
PASSING_ON: Final = CHOOSING | _names("lag lead mod")
"""The functions whose result has the type of any argument. Those that are CHOOSING can give a constant."""
OF_TEXT: Final = _names(
    "lower lpad ltrim repeat replace reverse rpad rtrim split_part substr substring translate trim upper"
)
OF_FIRST: Final = OF_TEXT | _names("array_append array_cat array_remove first_value last_value nth_value round")
"""The functions whose result has the type of the first argument."""
UNRELATED: Final = _names(
    "bitxor char json_object jsonb_insert jsonb_object jsonb_set percentile_cont percentile_disc time"
)
"""The functions whose arguments are so different that one of the databases rejects a call."""
REFUSED: Final = {
    "like": "whose arguments have the opposite order here",
    **dict.fromkeys(_names("sha224 sha256 sha384 sha512"), "which gives a text here, and no bytes"),
}
RENAMED: Final = {
    "pow": "pg1_power",
    "random": "rand",
    **{name: f"pg1_{name}" for name in _names("degrees lower lpad power rpad upper")},
}
"""The functions for which the ORM's own are called."""

_ABOVE_ONE: Final = "1.0000000000000002"
DOMAINS: Final = {
    "sqrt": ("-5e-324", None, "pg1_sqrt(-1)"),
    "exp": ("-745.1332191019412", "709.7827128933841", "pg1_exp(1000)"),
    "acosh": ("0.9999999999999999", None, "pg1_acos(2)"),
    **dict.fromkeys(_names("ln log log10"), ("0", None, "pg1_ln(0)")),
    **dict.fromkeys(_names("acos asin atanh"), (f"-{_ABOVE_ONE}", _ABOVE_ONE, "pg1_acos(2)")),
}
"""The nearest arguments below and above those that PostgreSQL takes, and a call that raises its error."""
