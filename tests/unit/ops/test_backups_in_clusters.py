"""The backup commands and the archive on the members of a real cluster."""

from __future__ import annotations

import time
from contextlib import closing
from dataclasses import replace
from functools import partial

import pytest
from django.core.management.base import CommandError

from django_raftsqlite.core.node.api import ArchiveConfig
from django_raftsqlite.core.node.log import archive_watch
from django_raftsqlite.core.node.log.archive_keys import NOTE
from django_raftsqlite.core.node.registry import close_node
from django_raftsqlite.ops.backups.places import Folder
from django_raftsqlite.ops.backups.taking import BackupFailed, take_backup
from django_raftsqlite.ops.verdict import findings_of
from tests.support.backups import command
from tests.support.nodes import InProcessNodes, cluster, eventually, read, write
from tests.support.ports import free_ports

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("verb", ["restore", "load"])
def test_a_machine_that_has_just_joined_asks_before_it_replaces_the_cluster(tmp_path, verb):
    with cluster(tmp_path, 1, durable=False) as live:
        write(live.nodes[0], "CREATE TABLE t AS SELECT 'old' AS x")
        command(live.configs[0], "backup", str(tmp_path / "old"))
        close_node(live.configs[0].name)
        write(live.nodes[0], "UPDATE t SET x = 'live'")
        address = f"127.0.0.1:{free_ports(1)[0]}"
        new = replace(
            live.configs[0], name=tmp_path / "new", address=address, peers=(), join=live.peers, learner=True
        )
        try:
            with pytest.raises(CommandError, match="add --yes"):
                command(new, verb, str(tmp_path / "old"))
        finally:
            close_node(new.name)
        assert read(live.nodes[0], "SELECT x FROM t") == [("live",)]


def test_every_member_names_the_machine_that_does_not_share_the_storage(tmp_path, monkeypatch):
    monkeypatch.setattr(archive_watch, "RETRY_SECONDS", 0.05)
    monkeypatch.setattr(archive_watch, "CHECK_INTERVAL_SECONDS", 0.05)
    shared, local = Folder(tmp_path / "shared"), Folder(tmp_path / "local")
    mounted = [shared] * 3

    class Mount:
        def __init__(self, number):
            self._number = number

        def __getattr__(self, name):
            return getattr(mounted[self._number], name)

    def named():
        texts = [" ".join(each.text for each in findings_of(node.status(), time.time())) for node in trio.nodes]
        return [[peer for peer in trio.peers if f"{peer} cannot find the files" in text] for text in texts]

    with closing(InProcessNodes(tmp_path, 3, durable=False)) as trio:
        for number, config in enumerate(trio.configs):
            trio.configs[number] = replace(config, archive=ArchiveConfig(partial(Mount, number), 0.05, 10**6))
            trio.restart(number)
        write(trio.nodes[0], "CREATE TABLE t (x)")
        odd = trio.follower()
        mounted[odd] = local
        write(trio.nodes[0], "INSERT INTO t VALUES (1)")
        eventually(lambda: named() == [[trio.peers[odd]]] * 3, "all members name the machine without the mount")
        mounted[odd] = shared
        eventually(lambda: named() == [[]] * 3, "the mount is back")


def test_a_member_that_never_had_the_key_learns_that_its_site_has_encrypted(tmp_path):
    place = Folder(tmp_path / "new storage")
    with closing(InProcessNodes(tmp_path, 3, durable=False)) as trio:
        for number, config in enumerate(trio.configs):
            trio.configs[number] = replace(config, archive=ArchiveConfig(lambda: place, 0.05, 10**6))
            trio.restart(number)
        (trio.configs[0].folder / NOTE).touch()
        eventually(lambda: all((each.folder / NOTE).exists() for each in trio.configs), "all members remember", 10)
        with pytest.raises(BackupFailed, match="--stop-encrypting"):
            take_backup("default", trio.configs[1], place)
