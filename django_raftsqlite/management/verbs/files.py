"""``manage.py raft files`` moves the files of a GroupStorage in and out, and looks after the deleted ones.

An import follows symbolic links, and an export never writes outside its directory. An upload counts as abandoned
a day after its last chunk has arrived.
"""

from __future__ import annotations

from pathlib import Path

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError
from django.db import DatabaseError

from ...ops.backups.times import parse_recovery_target
from ...storage.backend import group_storage
from ...storage.store import Store
from ...storage.transfer import Transfer
from ..arguments import Verbs, add_settings
from ..backup.backups import moment, progress_for
from ..backup.uploads import restore_names
from ..context import Context


def add(verbs: Verbs) -> None:
    files = verbs.add_parser("files", help="import, export and undelete uploaded files")
    actions = files.add_subparsers(dest="action", required=True, metavar="ACTION")
    importing = actions.add_parser("import", help="copy a directory into the storage; run it again to continue")
    exporting = actions.add_parser("export", help="copy all files into a directory; run it again to continue")
    undelete = actions.add_parser("undelete", help="bring back deleted files whose names are free")
    restore = actions.add_parser(
        "restore", help="restore the files as they were at a point in time, as raft restore does"
    )
    restore.add_argument("--to", required=True, type=moment, metavar="TIME", help="such as 2026-12-24T10:42:00Z")
    sweep = actions.add_parser("sweep", help="remove expired files and abandoned uploads now, not within the hour")
    for action in (importing, exporting):
        action.add_argument(
            "directory", type=Path, metavar="DIR", help="the directory, such as the former MEDIA_ROOT"
        )
        action.add_argument("--overwrite", action="store_true", help="replace different files with the same names")
    undelete.add_argument(
        "--since", required=True, metavar="TIME", help="files deleted since then, such as 2026-12-24T10:42:00Z"
    )
    for action in (importing, exporting, undelete, restore, sweep):
        action.add_argument(
            "--storage", default="default", metavar="ALIAS", help="a key of STORAGES; default: default"
        )
        add_settings(action)


def run(context: Context) -> None:
    """Run the action. Raises CommandError, also if it had to skip a file."""
    try:
        storage = group_storage(context.options["storage"])
        action = context.options["action"]
        if action == "restore":
            restore_names(context, storage, context.options["to"])
        else:
            {"undelete": _undelete, "sweep": _sweep}.get(action, _transfer)(context, storage.store)
    except ImproperlyConfigured as error:
        raise CommandError(str(error)) from error
    except DatabaseError as error:
        raise CommandError(f"{error}\nRun the same command again to continue.") from error


def _transfer(context: Context, store: Store) -> None:
    directory = context.options["directory"]
    importing = context.options["action"] == "import"
    if not directory.is_dir() and (importing or directory.exists()):
        raise CommandError(f"{directory} is not a directory")
    transfer = Transfer(store, directory, context.options["overwrite"], progress_for(context), context.warn)
    if importing:
        transfer.import_files()
    else:
        transfer.export_files()
    context.inform(f"{transfer.copied} copied, {transfer.present} already there")
    if transfer.failed:
        raise CommandError(f"{transfer.failed} skipped, for the reasons above")


def _undelete(context: Context, store: Store) -> None:
    try:
        since = parse_recovery_target(context.options["since"])
    except ValueError as error:
        raise CommandError(f"--since: {error}") from error
    outcomes = list(store.undelete(since.timestamp()))
    skipped = [name for name, done in outcomes if not done]
    for name in skipped:
        context.warn(f"skipped {name!r}: another file has this name now. See raft files restore --help")
    context.inform(f"{len(outcomes) - len(skipped)} brought back")
    if skipped:
        raise CommandError(f"{len(skipped)} skipped, for the reasons above")


def _sweep(context: Context, store: Store) -> None:
    store.database.catch_up()
    count, size = store.sweep()
    context.inform(f"{count} removed, {size / 2**20:.1f} MiB")
