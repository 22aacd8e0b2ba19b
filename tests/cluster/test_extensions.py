"""Members compare their extensions when they connect."""

from __future__ import annotations

import logging
from contextlib import closing
from dataclasses import replace

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.node.start.agreement import differences
from django_raftsqlite.core.node.start.facts import handshake_facts
from django_raftsqlite.core.raft.net.handshake import Hello
from tests.support.extensions import build
from tests.support.nodes import cluster, eventually, read

ICU = {"version": "72", "writes": True, "setup": "SELECT load_collation('backwards')"}
FOR_READS = {"version": "1", "entrypoint": "adding"}


@pytest.fixture(scope="module")
def extension(tmp_path_factory) -> str:
    return build(tmp_path_factory.mktemp("extension"))


def loading(path, arguments):
    """Return registrars that always have the same name."""
    return (lambda registry: arguments and registry.load_extension(path, **arguments),)


@pytest.mark.parametrize(
    ("here", "there", "fatal"),
    [
        (ICU, {**ICU, "setup": "select load_collation( 'backwards' );"}, []),
        (ICU, {**ICU, "version": "74"}, [True]),
        (ICU, {**ICU, "setup": "SELECT load_collation('BACKWARDS')"}, [True]),
        (ICU, None, [True]),
        (FOR_READS, {**FOR_READS, "version": "2"}, [False]),
        (FOR_READS, None, [False]),
        (FOR_READS, {**FOR_READS, "writes": True}, [True, False]),
    ],
)
def test_a_difference_is_fatal_if_writes_may_use_the_extension(extension, tmp_path, here, there, fatal):
    elsewhere = tmp_path / "fold.so"
    elsewhere.symlink_to(extension)
    sides = [
        Hello(b"", source, "", b"", (1, 4), "", handshake_facts(loading(path, arguments)), b"", fresh=False)
        for source, path, arguments in (("a:1", extension, here), ("b:1", elsewhere, there))
    ]
    for order in (sides, sides[::-1]):
        assert [each.fatal for each in differences(*order)] == fatal


def test_a_node_without_extensions_has_the_facts_of_earlier_releases():
    assert not [name for name in handshake_facts(()) if "extension" in name]


def test_members_replay_with_an_extension_and_refuse_another_version(extension, tmp_path, caplog):
    caplog.set_level(logging.WARNING, "django_raftsqlite")
    with cluster(tmp_path, 3, durable=False, registrars=loading(extension, ICU), timeout=30.0) as trio:
        with closing(dbapi.connect(trio.configs[0], node=trio.nodes[0])) as db:
            db.execute("CREATE TABLE tag(name COLLATE backwards UNIQUE)")
            db.execute("INSERT INTO tag VALUES (lower('ÄPFEL')), (lower('ÖL'))")
        trio.settle()
        for node in trio.nodes:
            assert read(node, "SELECT name FROM tag ORDER BY name") == [("öl",), ("äpfel",)]
        trio.nodes[2].close()
        trio.configs[2] = replace(trio.configs[2], registrars=loading(extension, {**ICU, "version": "74"}))
        newer = trio.restart(2)
        eventually(lambda: "extensions differ, 'fold=7" in caplog.text, "the logs name the difference")
        assert [each["address"] for each in newer.status()["members"] if each["reachable"]] == [trio.peers[2]]
