"""``manage.py dbshell``."""

from __future__ import annotations

import subprocess
import sys
import traceback
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path
from typing import Any
from urllib.parse import quote

import apsw
from django.core.exceptions import ImproperlyConfigured
from django.core.management import CommandError
from django.db import OperationalError
from django.db.backends.base.client import BaseDatabaseClient

from ..core.sqlite.determinism.connections import open_reader
from .own_sql import own_cursor

__all__ = ["DatabaseClient"]

_WITH_VALUE = frozenset({"init", "separator", "nullvalue", "encoding"})
_LOCAL = "-local"


class DatabaseClient(BaseDatabaseClient):
    """APSW's shell on this node's file, read-only. To write, use ``manage.py shell``.

    A write that bypassed the node would not be replicated. The shell is APSW's, so that it uses the same SQLite
    library as the node. Its connection is a reader like any other, with the same functions and collations.

    In a cluster, each command first waits for the alias's read level, unless the shell has the option ``-local``.
    """

    executable_name = "apsw"

    @classmethod
    def settings_to_cmd_args_env(
        cls, settings_dict: dict[str, Any], parameters: Iterable[str]
    ) -> tuple[list[str], dict[str, str] | None]:
        path = Path(settings_dict["NAME"]).absolute()
        options, sql = _split(each for each in parameters if each != _LOCAL)
        return [sys.executable, "-m", "apsw", *options, f"file:{quote(str(path))}?mode=ro", *sql], None

    def runshell(self, parameters: Iterable[str]) -> None:
        """Run the shell in this process, which has the project's functions."""
        parameters = list(parameters)
        try:
            config = self.connection.get_connection_params()["configuration"].node
        except ImproperlyConfigured as error:
            sys.stderr.write(f"This shell has only SQLite's own functions, because the settings are wrong: {error}\n")
            super().runshell(parameters)
            return
        try:
            reader = open_reader(config.name, config.registrars)
        except apsw.Error as error:
            advice = "" if config.name.exists() else "; run `manage.py migrate` to create it"
            raise CommandError(f"{config.name} cannot be opened: {error}{advice}") from error
        is_local = _LOCAL in parameters or config.closed  # so no node needs to run
        options, commands = _split(each for each in parameters if each != _LOCAL)
        with closing(reader):
            _interact(reader, options, commands, None if is_local else self._await_read_level)

    def _await_read_level(self) -> None:
        try:
            with own_cursor(self.connection) as cursor:
                cursor.execute("SELECT 1")
        except OperationalError as error:
            raise OperationalError(
                f"{error}\nTo read this machine's file, which may be old, run `manage.py dbshell -- {_LOCAL}`."
            ) from error


def _interact(
    connection: apsw.Connection, options: list[str], commands: list[str], before_each: Callable[[], None] | None
) -> None:
    """Run the commands in APSW's shell, or read them from stdin if there are none."""
    from apsw.shell import Shell  # noqa: PLC0415 - only this command needs it

    class WaitingShell(Shell):
        def process_complete_line(self, command: str) -> None:
            if before_each is not None and command.split()[:1] not in ([".exit"], [".quit"], []):
                before_each()
            super().process_complete_line(command)

    shell: Any = WaitingShell(db=connection)
    try:
        shell.process_args(options)
        for command in commands:
            shell.process_complete_line(command)
        if not commands:
            shell.cmdloop()
    except Exception as error:
        if not getattr(error, "_handle_exception_saw_this", False):  # the shell has printed some errors
            sys.stderr.writelines(traceback.format_exception_only(error))
        raise subprocess.CalledProcessError(1, [DatabaseClient.executable_name, *commands]) from error


def _split(parameters: Iterable[str]) -> tuple[list[str], list[str]]:
    """Split the arguments into the shell's options, which precede the file name, and the SQL, which follows it."""
    options: list[str] = []
    remaining = list(parameters)
    while remaining and remaining[0].startswith("-"):
        options.append(remaining.pop(0))
        if options[-1].lstrip("-") in _WITH_VALUE and remaining:
            options.append(remaining.pop(0))
    return options, remaining
