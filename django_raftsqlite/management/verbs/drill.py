"""``manage.py raft drill`` proves that a restore would work, without touching the cluster."""

from __future__ import annotations

from argparse import ArgumentTypeError
from datetime import timedelta

from ...ops.backups.times import parse_duration
from ..arguments import ARCHIVED, Verbs, add_database
from ..backup.backups import add_storage
from ..backup.drills import MAX_AGE, drill, has_nothing_to_restore
from ..backup.scope import add_key, covered, for_each, tell_left_out
from ..context import Context


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "drill", help="restore the backups and the archive into a scratch directory; exit status 1 if that fails"
    )
    parser.add_argument(
        "source", nargs="?", metavar="SOURCE", help="a directory of backups; default: the archive's storage"
    )
    parser.add_argument(
        "--max-age",
        type=_duration,
        default=MAX_AGE,
        metavar="AGE",
        help="fail if the newest backup is older, such as 26h; default: 2d",
    )
    add_storage(parser)
    add_key(parser)
    add_database(parser, ARCHIVED)


def run(context: Context) -> None:
    clusters = covered(context)

    def run_one(cluster: Context) -> None:
        if cluster is not context and has_nothing_to_restore(cluster):
            cluster.inform(f"{cluster.alias} is empty and has no backup, so it needs no drill.")
        else:
            drill(cluster, context.options["max_age"])

    for_each(clusters, run_one)
    tell_left_out(context, "drill", [each.alias for each in clusters])


def _duration(text: str) -> timedelta:
    try:
        return parse_duration(text)
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from error
