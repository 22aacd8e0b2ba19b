"""The names that any release documented. A name may be added, and is never removed."""

from __future__ import annotations

import re

NAMES = """
    django_raftsqlite: CommitOutcomeUnknown HostLost LeaseTimeout TransactionConflict Unavailable __version__
      node_status reads retry session_token
    django_raftsqlite.base: DatabaseWrapper
    django_raftsqlite.client: DatabaseClient
    django_raftsqlite.creation: DatabaseCreation
    django_raftsqlite.features: DatabaseFeatures
    django_raftsqlite.introspection: DatabaseIntrospection
    django_raftsqlite.operations: DatabaseOperations
    django_raftsqlite.schema: DatabaseSchemaEditor
    django_raftsqlite.validation: DatabaseValidation
    django_raftsqlite.cache: GroupCache
    django_raftsqlite.storage: FileChanged FileTooLarge GroupStorage NoRoom respond serve validate_size
    django_raftsqlite.batches: Result execute flush send
    django_raftsqlite.keys: Entry Namespace
    django_raftsqlite.later: flush insert update
    django_raftsqlite.locks: Held lock
    django_raftsqlite.notices: Listener Notice anotify listen notify
    django_raftsqlite.consistency: reads
    django_raftsqlite.retrying: retry
    django_raftsqlite.status: node_status
    django_raftsqlite.tokens: session_token
    django_raftsqlite.views: livez metrics readyz status
    django_raftsqlite.errors: CommitOutcomeUnknown HostLost LeaseTimeout LockLost LockTimeout
      TransactionConflict Unavailable
    django_raftsqlite.exceptions: CommitOutcomeUnknown HostLost LeaseTimeout LockLost LockTimeout
      TransactionConflict Unavailable
    django_raftsqlite.apps: RaftSQLiteConfig
    django_raftsqlite.health_check: RaftNode
    django_raftsqlite.metrics: Collector
    django_raftsqlite.middleware: SessionConsistencyMiddleware
    django_raftsqlite.signals: backup_finished divergence_detected later_failed leader_changed member_changed
      node_ready
    django_raftsqlite.urls: urlpatterns
    django_raftsqlite.http.urls: urlpatterns
    django_raftsqlite.dbapi: BINARY Binary CommitOutcomeUnknown Connection Cursor DATETIME DataError
      DatabaseError Date DateFromTicks Error HostLost IntegrityError InterfaceError InternalError LeaseTimeout
      NUMBER NotSupportedError OperationalError ProgrammingError ROWID SQLITE_LIMIT_COLUMN
      SQLITE_LIMIT_COMPOUND_SELECT SQLITE_LIMIT_EXPR_DEPTH SQLITE_LIMIT_LENGTH SQLITE_LIMIT_SQL_LENGTH
      SQLITE_LIMIT_VARIABLE_NUMBER STRING Time TimeFromTicks Timestamp TimestampFromTicks TransactionConflict
      Unavailable Warning apilevel connect paramstyle register_adapter register_converter sqlite_version
      sqlite_version_info text_converter threadsafety
    django_raftsqlite.management.commands.raft: Command
    django_raftsqlite.management.commands.runcluster: Command
    django_raftsqlite.node.api: NodeConfig
    django_raftsqlite.node.host: HostedNode
    django_raftsqlite.node.process: ProcessNode
    django_raftsqlite.raft.config: RaftConfig
    django_raftsqlite.raft.driver: RaftDriver
    django_raftsqlite.sqlite.entry: Entry encode_entry
"""
"""Modules, and what can be imported from them. The last ones are used by the benchmarks."""


def listed(text: str) -> list[tuple[str, list[str]]]:
    """The lines ``name: word word``, which may go on in lines that are indented further."""
    lines = re.sub(r"\n {6,}", " ", text).strip().splitlines()
    return [(name, words.split()) for name, _, words in (line.strip().partition(": ") for line in lines)]
