"""What the database can do, as flags.

Django's own module takes some of these from the standard library's SQLite; here they follow APSW's.
"""

from __future__ import annotations

import django
from django.db.backends.sqlite3.features import DatabaseFeatures as SQLiteDatabaseFeatures
from django.utils.functional import cached_property

__all__ = ["DatabaseFeatures"]

_AVOIDED_LOSS = "The test expects a loss of microseconds, which is avoided here"


class DatabaseFeatures(SQLiteDatabaseFeatures):
    """The flags that differ from Django's, because of replication or APSW's version of SQLite."""

    # May several connections of one process open the test database? (It is a file.)
    test_db_allows_multiple_connections = True

    # Does SELECT ... FOR UPDATE keep other writers out? It locks its rows, or takes the write lock.
    has_select_for_update = True
    has_select_for_update_nowait = True
    has_select_for_update_skip_locked = True
    has_select_for_update_of = True
    has_select_for_no_key_update = True

    # Django finds these two out by running queries, which would need a leader.
    supports_json_field = True
    supports_transactions = True

    # Is "ALTER TABLE ... DROP COLUMN" supported? (SQLite 3.35.5)
    can_alter_table_drop_column = True
    # RETURNING (SQLite 3.35)
    can_return_columns_from_insert = True
    can_return_rows_from_bulk_insert = True
    can_return_rows_from_update = True
    # ORDER BY inside an aggregate's parentheses (SQLite 3.44)
    supports_aggregate_order_by_clause = True

    # Django expects its SQL to compare dates with datetimes wrongly.
    django_test_expected_failures: set[str] = set()

    @cached_property
    def django_test_skips(self) -> dict[str, set[str]]:  # type: ignore[override]
        skips = dict(super().django_test_skips)
        # Added by Django when the standard library's SQLite is older than 3.47.
        skips.pop("SQLite does not parse escaped double quotes in the JSON path notation", None)
        skips |= {
            _AVOIDED_LOSS: {
                "db_functions.comparison.test_cast.CastTests.test_cast_from_db_datetime_to_time",
            },
            "The test looks for GROUP BY 1, but a computed decimal is selected and grouped in two forms": {
                "aggregation_regress.tests.AggregationTests.test_annotation_with_value",
            },
            "The test expects an error's text or the display name of Django's own backend": {
                "backends.sqlite.tests.TestTransactionMode.test_invalid_transaction_mode",
                "backends.sqlite.tests.Tests.test_check_database_version_supported",
            },
            "The clause is a comment for the driver, not FOR UPDATE": {
                "select_for_update.tests.SelectForUpdateTests.test_for_update_after_from",
            },
            "That there are JSON fields is known, and not tried out with a query that may fail": {
                "backends.sqlite.test_features.FeaturesTests.test_supports_json_field_operational_error",
            },
            "The shell runs in this process, so no program can fail or be missing": {
                "dbshell.test_sqlite.SqliteDbshellCommandTestCase.test_non_zero_exit_status_when_path_to_db_is_path",
                "dbshell.tests.DbshellCommandTestCase.test_command_missing",
            },
            "A test database is a file, copied the same way however a worker was started": {
                "backends.sqlite.test_creation.TestDbSignatureTests.test_get_test_db_clone_settings_not_supported",
            },
        }
        if not self.connection.get_connection_params()["configuration"].read_committed:
            skips["The test needs row locks or the isolation level READ COMMITTED"] = {
                "get_or_create.tests.UpdateOrCreateTransactionTests.test_creation_in_transaction",
                "delete_regress.tests.DeleteLockingTest.test_concurrent_delete",
            }
        if self.connection.compatibility == "postgresql":  # type: ignore[attr-defined]
            skips["The test adds texts as numbers, which only SQLite does"] = {
                "expressions.tests.IterableLookupInnerExpressionsTests."
                "test_expressions_not_introduce_sql_injection_via_untrusted_string_inclusion",
            }
        if django.VERSION >= (6, 0):
            skips["Each field's storage is made early, to see whether the machines share its folder"] = {
                "file_storage.tests.StorageLazyObjectTests.test_lazy_object_is_not_evaluated_before_manual_access",
            }
            # The schema's Now() has only three digits after the point.
            if self.connection.compatibility == "sqlite":  # type: ignore[attr-defined]
                skips[_AVOIDED_LOSS].add("bulk_create.tests.BulkCreateTests.test_db_default_field_excluded")
            skips["create_test_db() is overridden, which moves the warning by a frame"] = {
                "backends.base.test_creation.TestDbCreationTests.test_serialize_deprecation",
            }
        if django.VERSION >= (6, 1):
            skips["A test database is a file, copied the same way however a worker was started"].add(
                "backends.sqlite.test_creation.TestDbSignatureTests."
                "test_setup_worker_connection_respects_test_database_name"
            )
        return skips
