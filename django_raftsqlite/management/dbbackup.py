"""A connector for django-dbbackup (5 and later), which ``DBBACKUP_CONNECTOR_MAPPING`` names."""

from __future__ import annotations

import shutil
from contextlib import AbstractContextManager
from pathlib import Path
from typing import IO
from zipfile import BadZipFile, ZipFile

from dbbackup.db.base import BaseDBConnector
from dbbackup.utils import create_spooled_temporary_file
from django.core.management import CommandError, call_command

from ..backend.configuration import configure
from ..core.node.api import NodeConfig
from ..ops.backups.manifest import SUFFIX
from ..ops.backups.places import Folder
from ..ops.backups.restoring import catch_up
from ..ops.backups.taking import BackupFailed, scratch_folder, take_for_another_program
from .backup.backups import backup_errors

__all__ = ["Connector"]

_DATA = "backup.sqlite3"
_FILES = (_DATA, _DATA + SUFFIX)


class Connector(BaseDBConnector):
    """Lets ``dbbackup`` and ``dbrestore`` do what ``raft backup`` and ``raft restore`` do.

    A dump is a ZIP file of a backup and its manifest.
    """

    extension = "zip"
    schemas: list[str] | None = None
    drop = True

    def _create_dump(self) -> IO[bytes]:
        self._refuse_a_part()
        config = self._config
        with _scratch(config) as folder:
            try:
                take_for_another_program(self.database_name, config, Folder(folder, config.mode), _DATA)
            except BackupFailed as error:
                raise CommandError(f"{self.database_name} was not backed up: {error}") from error
            dump: IO[bytes] = create_spooled_temporary_file()
            with ZipFile(dump, "w") as packed:
                for name in _FILES:
                    packed.write(folder / name, name)
        dump.seek(0)
        return dump

    def _restore_dump(self, dump: IO[bytes]) -> None:
        self._refuse_a_part()
        with _scratch(self._config) as folder:
            _unpack(dump, folder)
            # dbrestore has asked for confirmation.
            call_command("raft", "restore", str(folder / _DATA), "--yes", "--database", self.database_name)

    @property
    def _config(self) -> NodeConfig:
        return configure(self.database_name, self.connection.settings_dict).node

    def _refuse_a_part(self) -> None:
        """Raise CommandError for an option that asks for less than the whole database."""
        options = {
            "--exclude-tables and EXCLUDE": self.exclude,
            "--schema and SCHEMAS": self.schemas,
            "--no-drop and DROP": not self.drop,
        }
        for names, is_given in options.items():
            if is_given:
                raise CommandError(f"a backup and a restore cover all of {self.database_name}: leave out {names}")


def _scratch(config: NodeConfig) -> AbstractContextManager[Path]:
    """Provide a temporary folder within the node's. A new machine has that only once its node has started."""
    if not config.folder.is_dir():
        with backup_errors():
            catch_up(config, config.timeout)
    return scratch_folder(config)


def _unpack(dump: IO[bytes], folder: Path) -> None:
    """Write a dump's backup and manifest into a folder. Raises CommandError."""
    try:
        with ZipFile(dump) as packed:
            for name in _FILES:
                with packed.open(name) as source, (folder / name).open("wb") as target:
                    shutil.copyfileobj(source, target)
    except (BadZipFile, KeyError) as error:
        raise CommandError(
            f"nothing was changed: the file is damaged, or {__name__}.Connector did not write it ({error}). If it is "
            "compressed or encrypted, add --uncompress or --decrypt"
        ) from error
