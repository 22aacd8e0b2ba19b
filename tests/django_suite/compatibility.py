"""The tests of Django's suite that cannot pass with ``"compatibility": "postgresql"``, each with the reason."""

from __future__ import annotations

from dataclasses import replace

from .verdict import Verdict

FAILING = {
    "the test looks for the text of Django's SQL": """
        aggregation.tests.AggregateAnnotationPruningTests.test_referenced_aggregate_annotation_kept
        aggregation.tests.AggregateAnnotationPruningTests.test_referenced_composed_subquery_requires_wrapping
        aggregation.tests.AggregateAnnotationPruningTests.test_referenced_subquery_requires_wrapping
        backends.base.test_base.DatabaseWrapperLoggingTests.test_commit_debug_log
        backends.test_ddl_references.ExpressionsTests.test_rename_table_references_without_alias
        backends.test_ddl_references.ExpressionsTests.test_str
        custom_lookups.tests.YearLteTests.test_postgres_year_exact
        custom_lookups.tests.YearLteTests.test_year_lte_sql
        expressions.tests.BasicExpressionsTests.test_aggregate_subquery_annotation
        indexes.tests.CoveringIndexTests.test_covering_func_index
        indexes.tests.CoveringIndexTests.test_covering_index
        indexes.tests.CoveringIndexTests.test_covering_partial_index
        indexes.tests.PartialIndexTests.test_partial_func_index
        ordering.tests.OrderingTests.test_order_by_f_expression_duplicates
        schema.tests.SchemaTests.test_composite_func_index
        schema.tests.SchemaTests.test_composite_func_index_field_and_expression
        schema.tests.SchemaTests.test_composite_func_unique_constraint
        schema.tests.SchemaTests.test_func_index
        schema.tests.SchemaTests.test_func_index_calc
        schema.tests.SchemaTests.test_func_unique_constraint
        schema.tests.SchemaTests.test_func_unique_constraint_covering
        schema.tests.SchemaTests.test_func_unique_constraint_partial
        schema.tests.SchemaTests.test_unique_constraint_field_and_expression
    """,
    "the test expects SQLite's text of a UUID, which has no hyphens": """
        model_fields.test_uuid.TestQuerying.test_contains
        model_fields.test_uuid.TestQuerying.test_endswith
        model_fields.test_uuid.TestQuerying.test_filter_with_expr
        model_fields.test_uuid.TestQuerying.test_icontains
        model_fields.test_uuid.TestQuerying.test_iendswith
        model_fields.test_uuid.TestQuerying.test_iexact
        model_fields.test_uuid.TestQuerying.test_istartswith
        model_fields.test_uuid.TestQuerying.test_startswith
    """,
    "the test expects that a deferrable constraint is skipped, not refused": """
        migrations.test_operations.OperationTests.test_add_deferred_unique_constraint
        migrations.test_operations.OperationTests.test_create_model_with_deferred_unique_constraint
        migrations.test_operations.OperationTests.test_remove_deferred_unique_constraint
    """,
    "the test expects SQLite's answer or error, where PostgreSQL has another": """
        aggregation.tests.AggregateTestCase.test_distinct_on_stringagg_sqlite_special_case
        backends.sqlite.tests.EscapingChecks.test_parameter_escaping
        backends.sqlite.tests.EscapingChecksDebug.test_parameter_escaping
        backends.sqlite.tests.Tests.test_aggregation
        datatypes.tests.DataTypesTestCase.test_error_on_timezone
        db_functions.datetime.test_extract_trunc.DateFunctionTests.test_extract_duration_without_native_duration_field
        db_functions.datetime.test_extract_trunc.DateFunctionWithTimeZoneTests.test_extract_duration_without_native_duration_field
        db_functions.math.test_round.RoundTests.test_unsupported_negative_precision
        timezones.tests.LegacyDatabaseTests.test_aware_datetime_unsupported
        timezones.tests.NewDatabaseTests.test_cursor_execute_returns_naive_datetime
    """,
    "the test prints a query that calls a missing function, which raises before the query runs": """
        custom_lookups.tests.CustomizedMethodsTests.test_overridden_get_lookup
        custom_lookups.tests.CustomizedMethodsTests.test_overridden_get_lookup_chain
        custom_lookups.tests.CustomizedMethodsTests.test_overridden_get_transform
        custom_lookups.tests.CustomizedMethodsTests.test_overridden_get_transform_chain
    """,
    "an unknown part of a time raises NotSupportedError, not ValueError": """
        db_functions.datetime.test_extract_trunc.DateFunctionTests.test_extract_lookup_name_sql_injection
        db_functions.datetime.test_extract_trunc.DateFunctionWithTimeZoneTests.test_extract_lookup_name_sql_injection
    """,
}


def excused(verdict: Verdict) -> Verdict:
    """Return a verdict that lists those failures, and the tests that the setting's feature flags skip."""
    import django_raftsqlite.base  # noqa: F401 - Django cannot import its SQLite features first
    from django_raftsqlite.backend.postgresql.features import DatabaseFeatures

    reasons = {name: reason for reason, names in FAILING.items() for name in names.split()}
    flags = [flag for flag in vars(DatabaseFeatures) if not flag.startswith("_")]
    listed, differences = dict(verdict.listed), {}
    for kind, names in verdict.differences.items():
        for name in names:
            reason = reasons.get(name.partition(" ")[0])
            if kind == "is skipped":
                reason = next(
                    (f"skipped because of {flag}" for flag in flags if flag in name.partition(" ")[2]), None
                )
            if reason is None:
                differences.setdefault(kind, []).append(name)
            else:
                listed.setdefault(reason, []).append(name.partition(" ")[0])
    return replace(verdict, differences=differences, listed=listed)
