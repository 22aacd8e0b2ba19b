"""``manage.py raft backups`` lists the backups of a folder or a storage."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from django.core.management.base import CommandError

from ...core.common.encryption import FIND_KEY
from ...core.node.registry import open_node
from ...ops.backups.catalogue import Catalogue, read_catalogue
from ...ops.backups.keeping import Found, adopt
from ...ops.backups.missing_keys import find_locked, plain_segments
from ...ops.backups.ownership import Owner
from ...ops.backups.places import Place
from ...ops.backups.survey import survey
from ...ops.backups.taking import hosted_edits
from ..arguments import ARCHIVED, Verbs, add_database, add_format
from ..backup.backups import add_storage, backup_errors, owner_for
from ..backup.scope import covered, for_each, names_place, source, tell_left_out
from ..context import Context
from ..text import restorable, table


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser("backups", help="list the backups in a directory or a storage")
    parser.add_argument("dest", nargs="?", metavar="DEST", help="a directory; default: the archive's storage")
    parser.add_argument(
        "--adopt",
        nargs="+",
        metavar="NAME",
        help="mark these backups as this database's, so that --keep counts them; * is a wildcard",
    )
    add_format(parser)
    add_storage(parser)
    add_database(parser, ARCHIVED)


@backup_errors()
def run(context: Context) -> None:
    """List the backups, or adopt those that ``--adopt`` names."""
    if context.options["adopt"] is not None:
        _adopt(context, _place(context), context.options["adopt"])
        return
    clusters = covered(context)
    if context.options["format"] == "json":
        context.write(json.dumps([each for cluster in clusters for each in _described(cluster)], indent=2))
    else:
        for_each(clusters, _list)
    tell_left_out(context, "backups", [each.alias for each in clusters])


def _place(context: Context) -> Place:
    place, name = source(context)
    if name is not None:
        raise CommandError(f"there is no directory {context.options['dest']} in which to list backups")
    return place


def _described(context: Context) -> list[dict[str, Any]]:
    """Describe each file. A series of segments is listed only if its key is missing, under its first one's name."""
    place = _place(context)
    owner = owner_for(context)
    catalogue = read_catalogue(place, place)
    found = list(catalogue.files)
    lost = {each.name: each.text for each in find_locked(catalogue, place, context.config.backup_key, owner)}
    found += [Found(name, None) for name in sorted(lost.keys() - {each.name for each in found})]
    return [
        {
            "name": each.name,
            "problem": each.problem or lost.get(each.name),
            "of": each.manifest and owner.whose(each.manifest).value,
            "manifest": each.manifest and asdict(each.manifest),
            "alias": context.alias,
        }
        for each in found
    ]


@backup_errors()
def _list(context: Context) -> None:
    place = _place(context)
    catalogue = read_catalogue(place, place)
    found = catalogue.files
    owner = owner_for(context)
    if not names_place(context):
        context.write(f"{context.alias}, in {place}:")
    rows = [["backup", "taken", "log index", "size", "database", "node", "of"]]
    for each in found:
        manifest = each.manifest
        if manifest is not None:
            sizes = [f"{size / 2**20:.1f} MiB" for size in (manifest.size, manifest.database_size)]
            rows.append([each.name, manifest.time, str(manifest.index), *sizes, manifest.node])
            rows[-1].append("the restored database" if owner.is_source(manifest) else owner.whose(manifest).value)
    if len(rows) > 1:
        context.write("\n".join(table(rows)))
    else:
        context.write(f"There is no backup in {place}.")
    for each in found:
        if each.manifest is None:
            context.write(f"{each.name} is not a backup: {each.problem}")
        elif context.config.backup_key and each.manifest.key is None:
            context.write(f"{each.name} is not encrypted")
    _tell_of_archive(context, catalogue, place, owner)


def _tell_of_archive(context: Context, catalogue: Catalogue, place: Place, owner: Owner) -> None:
    """Say which states can be restored, and which files are plain or cannot be opened."""
    key = context.config.backup_key
    found = survey(catalogue, place, owner, key, edits=hosted_edits(context.config))
    if found.restorable:
        context.write(f"These states can be restored: {restorable(found.restorable)}.")
    for text in plain_segments(catalogue, place) if key else ():
        context.write(text)
    if lost := found.unopened.values():
        context.write("\n  ".join(["This machine's keys cannot open these files:", *lost]) + f"\n{FIND_KEY}")


def _adopt(context: Context, place: Place, names: Sequence[str]) -> None:
    node = open_node(context.config)
    for manifest in adopt(place, owner_for(context), names):
        node.claim_backup(bytes.fromhex(manifest.identity), timeout=context.config.timeout)
        context.inform(f"{manifest.file} now belongs to {context.alias}")
