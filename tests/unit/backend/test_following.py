"""A group that follows another one: its settings, and who founds it."""

from __future__ import annotations

import json

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.core.files.base import ContentFile
from django.db import connections
from django.test import override_settings

from django_raftsqlite.backend.configuration import configure
from django_raftsqlite.backend.configuration.following import initial_members_of, with_followers
from django_raftsqlite.cache import GroupCache
from django_raftsqlite.core.node.registry import close_node
from django_raftsqlite.ops.checks.settings import wrong_offset
from django_raftsqlite.ops.verdict import judge
from django_raftsqlite.storage import GroupStorage

PEERS = ["127.0.0.1:7100", "127.0.0.2:7100", "127.0.0.3:7100"]
SITE = {"node": PEERS[0], "peers": PEERS, "secret": "a secret of some length"}


@pytest.fixture
def project(tmp_path):
    def make(site=SITE, **followers):
        followers = followers or {"cache": {}}
        return {
            **{
                alias: {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": "default", **options}}
                for alias, options in followers.items()
            },
            "default": {"ENGINE": "django_raftsqlite", "NAME": tmp_path / "db.sqlite3", "OPTIONS": dict(site)},
        }

    return make


def node_of(databases, alias="cache"):
    return configure(alias, databases[alias], databases).node


def test_a_follower_takes_its_name_address_and_credentials_from_the_first_group(project, tmp_path):
    node = node_of(project({**SITE, "group": "shop", "host": False, "wal_limit": 2**21}))
    assert (node.name, node.address) == (tmp_path / "db-cache.sqlite3", "127.0.0.1:7200")
    assert (node.secret, node.group, node.host, node.peers) == (SITE["secret"], "shop", False, ())
    assert node.wal_limit != 2**21


@pytest.mark.parametrize(
    ("holds", "own", "interval"),
    [
        ("", {}, 5),
        ("files", {}, 5),
        ("cache files", {}, 5),
        ("cache", {}, None),
        ("files", {"archive": False}, None),
        ("cache", {"archive": {"storage": "default", "interval": 7}}, 7),
    ],
)
def test_a_follower_inherits_the_archive_unless_it_holds_only_caches_or_opts_out(project, holds, own, interval):
    cache = {"BACKEND": "django_raftsqlite.cache.GroupCache", "LOCATION": "more" if "cache" in holds else "other"}
    files = {"BACKEND": "django_raftsqlite.storage.GroupStorage"}
    files["OPTIONS"] = {"database": "more" if "files" in holds else "other"}
    databases = project({**SITE, "archive": {"storage": "default", "interval": 5}}, more=own)
    with override_settings(CACHES={"default": cache}, STORAGES={"default": files}):
        archive = node_of(databases, "more").archive
    assert (archive and (archive.interval, archive.open.alias)) == (interval and (interval, "more"))


def test_the_verdict_names_a_standalone_cache_beside_a_cluster(project, tmp_path, monkeypatch):
    databases = project()
    monkeypatch.setattr(connections, "settings", databases)
    with override_settings(CACHES={"default": {"BACKEND": "django_raftsqlite.cache.GroupCache"}}):
        assert judge({}).findings == {}
        databases["cache"] = {"ENGINE": "django_raftsqlite", "NAME": tmp_path / "cache.sqlite3"}
        (finding,) = judge({}).findings["cache"]
        assert "each machine has its own cache" in finding.text
        databases["default"]["OPTIONS"] = {}
        assert judge({}).findings == {}


def test_a_standalone_cache_or_storage_beside_a_cluster_is_refused(project, tmp_path, monkeypatch):
    alone = {"ENGINE": "django_raftsqlite", "NAME": tmp_path / "alone.sqlite3"}
    monkeypatch.setattr(connections, "settings", connections.configure_settings({**project(), "alone": alone}))
    try:
        with pytest.raises(ImproperlyConfigured, match="would have its own cache"):
            GroupCache("alone", {}).get("a")
        storage = GroupStorage(database="alone")
        with pytest.raises(ImproperlyConfigured, match="its own uploads"):
            storage.save("a", ContentFile("b"))
        assert list(storage.store.below("")) == [], "raft files export can still read it"
    finally:
        close_node(alone["NAME"])
        del connections["alone"]


def test_a_machine_has_its_priority_and_zone_in_all_its_groups(project):
    node = node_of(project({**SITE, "priority": 0, "zone": "far"}))
    assert (node.priority, node.zone) == (0, "far")


def test_on_a_laptop_a_follower_opens_no_port(project):
    node = node_of(project({}))
    assert node.closed
    assert node.discovery is None


def test_one_variable_serves_all_groups(project, tmp_path, monkeypatch):
    options = {"node": "127.0.0.4:7100", "join": PEERS, "role": "learner", "secret": SITE["secret"]}
    monkeypatch.setenv("RAFTSQLITE_DEFAULT", json.dumps({"NAME": str(tmp_path / "site.db"), "OPTIONS": options}))
    node = node_of(project({}, cache={"port_offset": 1}))
    assert (node.name.name, node.address, node.learner) == ("site-cache.db", "127.0.0.4:7101", True)


def test_the_first_group_comes_first_wherever_it_stands(project):
    databases = project(cache={}, files={"port_offset": 200})
    assert with_followers("default", databases) == ["default", "cache", "files"]
    assert with_followers("cache", databases) == ["cache"]


@pytest.mark.parametrize(
    ("followers", "said"),
    [
        ({"cache": {}, "files": {}}, 'Write "port_offset": 200'),
        ({"cache": {"follows": "defualt"}}, "Write one of: .*default"),
        ({"cache": {"follows": "cache"}}, "not another database"),
        ({"cache": {"follows": ["default"]}}, "not another database"),
        ({"cache": {"follows": "files"}, "files": {}}, "members of its own"),
        ({"cache": {"peers": PEERS}}, "takes it from 'default'"),
        ({"cache": {"port_offset": 0}}, "whole number"),
        ({"cache": {"port_offset": "1"}}, "whole number"),
        ({"cache": {"port_offset": 60000}}, "67100, which is not a port"),
        ({"cache": {"follows": None, "port_offset": 1}}, '"follows" is not'),
    ],
)
def test_wrong_settings_say_what_to_write(project, followers, said):
    with pytest.raises(ImproperlyConfigured, match=said):
        node_of(project(**followers))


def test_an_error_of_the_first_group_is_named(project):
    with pytest.raises(ImproperlyConfigured, match=r'"default"\]\["OPTIONS"\]\["secret"\]'):
        node_of(project({**SITE, "secret": "short"}))


def test_a_folder_that_knows_another_port_is_refused_with_the_offset_to_write(project):
    for alias, port in (("default", "7100"), ("cache", "7101")):
        folder = node_of(project(), alias).folder
        folder.mkdir()
        members = {peer.replace("7100", port): "voter" for peer in PEERS}
        (folder / "members.json").write_text(json.dumps({"members": members}))
    assert wrong_offset("cache", node_of(project())).advice == 'Write "port_offset": 1.'
    assert wrong_offset("cache", node_of(project(cache={"port_offset": 1}))) is None


def first(roles=("leader", "follower", "follower"), away=(), **more):
    members = [
        {"address": peer, "role": role, "reachable": peer not in away}
        for peer, role in zip(PEERS, roles, strict=True)
    ]
    return {"node": PEERS[0], "ready": True, "leader_reachable": True, "waiting_to_join": False} | {
        "members": members,
        **more,
    }


def test_the_initial_members_are_the_present_and_future_voters_of_the_first_group():
    named = initial_members_of(first(("leader", "newcomer", "learner")), 100)
    assert (named.addresses, named.found) == ({"127.0.0.1:7200", "127.0.0.2:7200"}, True)


@pytest.mark.parametrize(
    "status",
    [
        first(ready=False),
        first(leader_reachable=False),
        first(away=PEERS[2:]),
        first(("learner", "leader", "follower")),
    ],
)
def test_a_node_that_cannot_be_sure_of_the_initial_members_only_asks_for_admission(status):
    named = initial_members_of(status, 100)
    assert named.addresses
    assert not named.found
