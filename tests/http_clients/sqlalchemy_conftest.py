"""Points SQLAlchemy's test suite for dialects at sqlalchemy-rqlite, which has no suite of its own."""

# mypy: ignore-errors
from sqlalchemy.dialects import registry
from sqlalchemy.testing import exclusions
from sqlalchemy.testing.plugin.pytestplugin import *  # noqa: F403
from sqlalchemy.testing.requirements import SuiteRequirements

registry.register("rqlite", "sqlalchemy_rqlite.pyrqlite", "dialect")
# Its release leaves this empty, and SQLAlchemy then cannot reflect a table from any server.
registry.load("rqlite")._get_server_version_info = lambda dialect, _: dialect.dbapi.sqlite_version_info


def _lacking(_requirements):
    return exclusions.closed()


def _present(_requirements):
    return exclusions.open()


class Requirements(SuiteRequirements):
    """What SQLite can do, minus what needs a connection that outlives a request."""

    schemas = temporary_tables = temp_table_reflection = property(_lacking)
    implicitly_named_constraints = property(_lacking)
    parens_in_union_contained_select_w_limit_offset = property(_lacking)
    parens_in_union_contained_select_wo_limit_offset = property(_lacking)
    views = reflects_pk_names = reflect_table_options = property(_present)
