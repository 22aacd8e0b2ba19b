"""The tests of Django's suite that cannot pass with ``"compatibility": "postgresql"``, each with the reason."""

from __future__ import annotations

from dataclasses import replace

from .verdict import Verdict

FAILING = {
    "the test looks for the text of Django's SQL": """
        indexes.tests.CoveringIndexTests.test_covering_func_index
        indexes.tests.CoveringIndexTests.test_covering_index
        indexes.tests.CoveringIndexTests.test_covering_partial_index
        indexes.tests.PartialIndexTests.test_partial_func_index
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
}


def excused(verdict: Verdict) -> Verdict:
    """Return a verdict that lists those failures, and the tests that the setting's feature flags skip."""
    import django_raftsqlite.base  # noqa: F401 - Django cannot import its SQLite features first
    from django_raftsqlite.postgresql.features import DatabaseFeatures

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
