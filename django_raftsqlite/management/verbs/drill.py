"""``manage.py raft drill`` proves that a restore would work, without touching the cluster."""

from __future__ import annotations

from argparse import ArgumentTypeError
from datetime import timedelta

from django.core.management.base import CommandError

from ...backups.drill import Drill, Passed, note_drill
from ...backups.times import parse_duration
from ...common import wording
from ..arguments import Verbs, add_database
from ..backups import add_storage, backup_errors, owner_for, progress_for
from ..context import Context
from ..sources import archive_beside, source_or_archive


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser(
        "drill", help="restore the backups and the archive into a scratch directory; exit status 1 if that fails"
    )
    parser.add_argument(
        "source", nargs="?", metavar="SOURCE", help="a directory of backups; default: the archive's storage"
    )
    parser.add_argument(
        "--max-age",
        type=_duration,
        default=timedelta(days=2),
        metavar="AGE",
        help="fail if the newest backup is older, such as 26h; default: 2d",
    )
    add_storage(parser)
    add_database(parser)


def run(context: Context) -> None:
    """Run the drill, and note its outcome for the metrics."""
    context.check_database()
    passed = None
    try:
        passed = _drill(context)
    except CommandError as error:
        raise CommandError(f"the drill failed: {error}", returncode=error.returncode) from error
    finally:
        try:
            note_drill(context.config, passed=passed is not None)
        except OSError as error:
            context.command.stderr.write(f"the result of this drill was not recorded for the metrics: {error}")
    what = passed.backup.file
    if passed.reached is not None:
        what += f" and the archive up to log index {passed.reached.index}"
    context.inform(f"The drill passed: {what} took {wording.seconds(passed.seconds)} to fetch, restore and check.")


@backup_errors()
def _drill(context: Context) -> Passed:
    place, name = source_or_archive(context)
    if name is not None:
        raise CommandError(f"a drill takes a directory of backups or --storage, and {name} is not a directory")
    drill = Drill(context.config, owner_for(context), place, archive_beside(context, place), progress_for(context))
    return drill.run(context.options["max_age"])


def _duration(text: str) -> timedelta:
    try:
        return parse_duration(text)
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from error
