"""Several users on one machine: a group may share a node. Whoever may not use its files is told whose they are."""

from __future__ import annotations

import os
import shutil
import stat
import tempfile
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from django_raftsqlite.backend.configuration import find_problems
from django_raftsqlite.core.exceptions import OperationalError, Unavailable
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.node.registry import attach_node
from tests.support.forks import in_child
from tests.support.nodes import cluster, read, write
from tests.support.ports import free_ports

pytestmark = pytest.mark.skipif(os.getuid() != 0, reason="only root can be several users")

ANNA, BERT, STAFF = 51001, 51002, 51003


@pytest.fixture(scope="module")
def interpreter(tmp_path_factory: pytest.TempPathFactory) -> None:
    """Has imported what a node imports late: an interpreter in root's home is closed to others."""
    with cluster(tmp_path_factory.mktemp("root"), 1) as nodes:
        write(nodes.nodes[0], "CREATE TABLE t(x)")


@pytest.fixture
def config(interpreter: None) -> Iterator[NodeConfig]:
    """In a folder that all users may enter, and STAFF may write to."""
    (port,) = free_ports(1)
    folder = Path(tempfile.mkdtemp(prefix="users-"))
    os.chown(folder, 0, STAFF)
    folder.chmod(0o2775)
    address = f"127.0.0.1:{port}"
    yield NodeConfig(folder / "db.sqlite3", address, (address,), secret="s" * 16, timeout=10.0)
    shutil.rmtree(folder)


def become(user: int) -> None:
    """A user with a group of his own, who is in STAFF besides, as useradd and usermod --append make him."""
    os.setgroups([STAFF])
    os.setgid(user)
    os.setuid(user)


def add(config: NodeConfig, user: int, rows: int) -> None:
    """A process of this user writes a row; then there are so many."""
    become(user)
    with closing(ProcessNode(config)) as node:
        write(node, "CREATE TABLE IF NOT EXISTS t(x)")
        write(node, "INSERT INTO t VALUES (1)")
        assert read(node, "SELECT count(*) FROM t") == [(rows,)]


def test_users_of_one_group_host_a_node_in_turns_and_together(config: NodeConfig) -> None:
    """As docs/security.md says: a folder with the group and the setgid bit, and "mode": "0660"."""
    config = replace(config, mode=0o660)
    for rows, user in enumerate((ANNA, BERT, ANNA), 1):
        in_child(lambda user=user, rows=rows: add(config, user, rows))
    with closing(ProcessNode(config)) as host:
        host.backend()
        in_child(lambda: add(config, BERT, 4))


def refused(config: NodeConfig, user: int) -> str:
    """What the error says to this user."""
    receive, send = os.pipe()

    def attempt() -> None:
        become(user)
        with closing(ProcessNode(config)) as node, pytest.raises(OperationalError) as error:
            node.backend()
        assert not isinstance(error.value, Unavailable), "to wait does not help"
        os.write(send, str(error.value).encode())

    in_child(attempt)
    os.close(send)
    with os.fdopen(receive) as told:
        return told.read()


def test_who_may_not_use_the_files_is_told_whose_they_are_and_what_to_type(config: NodeConfig) -> None:
    in_child(lambda: add(config, ANNA, 1))
    text = refused(config, BERT)
    assert f"{config.name} belongs to uid {ANNA} (mode 0600)" in text
    assert f"uid {BERT}" in text
    assert f"chown -R {BERT} {config.name} {config.folder}" in text


@pytest.mark.parametrize("name", ["db.sqlite3", "db.sqlite3.raft/log.sqlite3", "db.sqlite3.raft/lock"])
def test_each_file_that_was_forgotten_is_named(config: NodeConfig, name: str) -> None:
    in_child(lambda: add(config, ANNA, 1))
    os.chown(config.name.parent / name, 0, 0)
    assert f"{config.name.parent / name} belongs to root (mode 0600)" in refused(config, ANNA)


def test_a_folder_in_which_no_file_can_be_made_is_named(config: NodeConfig) -> None:
    config.name.parent.chmod(0o755)
    text = refused(config, ANNA)
    assert f"{config.name.parent} belongs to root (mode 0755)" in text
    assert f"chown {ANNA} {config.name.parent}" in text


def test_a_look_at_a_node_of_another_user_does_not_say_that_nobody_hosts_it(config: NodeConfig) -> None:
    in_child(lambda: add(config, ANNA, 1))

    def look() -> None:
        become(BERT)
        with pytest.raises(OperationalError, match=f"belongs to uid {ANNA}"):
            attach_node(config)

    in_child(look)


def test_a_name_in_a_folder_that_is_closed_is_a_problem_of_the_settings(config: NodeConfig) -> None:
    config.name.parent.chmod(0o700)

    def check() -> None:
        become(ANNA)
        (problem,) = find_problems("default", {"NAME": config.name})
        assert problem.id == "E002"
        assert f"{config.name.parent} belongs to root (mode 0700)" in problem.text

    in_child(check)


def test_the_folder_of_a_node_keeps_its_group(config: NodeConfig) -> None:
    """What is made in it has the group, too."""
    in_child(lambda: add(config, ANNA, 1))
    found = config.folder.stat()
    assert found.st_gid == STAFF
    assert stat.S_IMODE(found.st_mode) == 0o2700
