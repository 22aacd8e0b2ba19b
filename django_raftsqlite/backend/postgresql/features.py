"""The features of an alias that answers as PostgreSQL does."""

from __future__ import annotations

from django.db import DataError

from ..features import DatabaseFeatures as PlainFeatures


class DatabaseFeatures(PlainFeatures):
    """The flags that differ from those of an alias without the setting."""

    supports_covering_indexes = True
    supports_nulls_distinct_unique_constraints = True

    # Does NULL sort as the greatest value?
    nulls_order_largest = True
    order_by_nulls_first = False

    test_now_utc_template = "STATEMENT_TIMESTAMP() AT TIME ZONE 'UTC'"  # for Django's own tests

    can_distinct_on_fields = True
    greatest_least_ignores_nulls = True
    supports_json_field_contains = True
    has_native_json_field = True
    supports_aggregate_distinct_multiple_argument = True  # of StringAgg
    json_key_contains_list_matching_requires_list = True
    has_case_insensitive_like = False
    prohibits_null_characters_in_text_exception = (DataError, "A text cannot contain NUL (0x00) characters")  # type: ignore[assignment]
    supports_slicing_ordering_in_compound = True
