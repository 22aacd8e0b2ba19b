"""A statement that chosen members of a cluster in this process cannot execute."""

from __future__ import annotations

from django_raftsqlite.core.sqlite.replay.transactions import TransactionRunner

POISON = "INSERT INTO t VALUES ('poison')"


class Poison:
    """The members whose numbers are not in ``immune`` cannot execute POISON."""

    def __init__(self, monkeypatch):
        self.immune = set()
        self.error = MemoryError
        self.configs = []
        run = TransactionRunner._run_statement

        def poisoned(runner, position, statement, *arguments):
            names = {str(self.configs[number].name) for number in self.immune}
            if statement.sql == POISON and runner._connection.filename not in names:
                runner.statement = statement.sql
                raise self.error()
            return run(runner, position, statement, *arguments)

        monkeypatch.setattr(TransactionRunner, "_run_statement", poisoned)
