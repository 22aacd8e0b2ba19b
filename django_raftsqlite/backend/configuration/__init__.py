"""``DATABASES[alias]`` and ``RAFTSQLITE_<ALIAS>`` into a checked :class:`Configuration`.

Every wrong value becomes a :class:`Problem` that names the full settings path, what was found and what to write:
:func:`configure` raises the first one as ImproperlyConfigured, the system checks show them all.
"""

from __future__ import annotations

import sys
from collections.abc import MutableMapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ...core.common.encryption import NO_KEY
from ...core.common.timing import BOOTSTRAP_DELAY_SECONDS
from ...core.driver.freshness import Freshness
from ...core.node.api import NodeConfig
from ...signals import Sender
from . import sql, values
from .archive import read_archive, read_backup_key
from .deployed import check_variables
from .environment import environment_variable, is_hosting_command, is_short_lived, merge_environment
from .following import Databases, complete, follow, read_follows, site_key
from .given import Given, Problem
from .members import LOCALHOST, read_discovery, read_join, read_learner, read_members
from .paths import read_mode, read_name
from .purposes import holds_cache
from .read_only import inherit, is_read_only, original_of
from .security import check_security, read_credentials

# A key of our own in a settings dictionary; Django's copies of it (threads, test workers) carry it along.
TEST = "_RAFTSQLITE_TEST"


@dataclass(frozen=True, slots=True)
class Configuration:
    """All that one alias says: its node, how its connections behave, and the files its secrets were read from."""

    node: NodeConfig
    reads: Freshness
    transaction_mode: str | None
    init_commands: tuple[str, ...]
    secret_files: tuple[Path, ...] = ()
    slow_statement: float | None = None
    read_committed: bool = False
    compatibility: str = "sqlite"
    round_decimals: bool = False
    collation: str | None = None
    read_only: bool = False
    original: str | None = None


def configure(
    alias: str, settings_dict: MutableMapping[str, Any], databases: Databases | None = None
) -> Configuration:
    """Read the settings of ``alias``, with its environment variable merged in.

    ``settings_dict`` is Django's ``DATABASES[alias]`` with its defaults filled in. A follower finds its first group
    in ``databases``, by default the project's. Raises ImproperlyConfigured.
    """
    complete(alias, settings_dict, databases)
    given = Given(alias, settings_dict)
    configuration = _read(given, databases)
    if given.problems:
        raise ImproperlyConfigured(str(given.problems[0]))
    key = NO_KEY if settings_dict.get(TEST) else configuration.node.backup_key or site_key(databases)
    return replace(configuration, node=replace(configuration.node, backup_key=key))


def find_problems(alias: str, settings_dict: MutableMapping[str, Any]) -> list[Problem]:
    """Return everything that is wrong with the settings of ``alias``; empty when :func:`configure` would succeed."""
    try:
        merge_environment(alias, settings_dict)
    except ImproperlyConfigured as error:
        variable = environment_variable(alias)
        return [Problem("E008", variable, str(error).removeprefix(f"{variable} "), "")]
    complete(alias, settings_dict)
    given = Given(alias, settings_dict)
    _read(given, None)
    return given.problems


def _read(given: Given, databases: Databases | None) -> Configuration:
    given.check_keys()
    if (original := original_of(given.database, databases)) is not None:
        return _read_beside(given, original, connections.settings if databases is None else databases)
    if given.option("follows") is None and given.option("port_offset") is None:
        return _read_own(given)
    databases = connections.settings if databases is None else databases
    follows = read_follows(given, databases)
    if follows is None or given.database.get(TEST):
        return _read_own(given)
    try:
        first = configure(follows, databases[follows], databases).node
    except ImproperlyConfigured as error:
        given.problem("E003", "follows", f"is {follows!r}, whose settings are wrong:", str(error))
        return _read_own(Given(given.alias, {}))  # what it inherits would be reported twice
    own = _read_own(given)
    return replace(own, node=follow(given, own.node, follows, first, databases))


def _read_beside(given: Given, original: str, databases: Databases) -> Configuration:
    """Read a read-only alias, which uses the node of its ``original``."""
    try:
        node = configure(original, databases[original], databases).node
    except ImproperlyConfigured as error:
        given.problem("E003", '["NAME"]', f"is that of {original!r}, whose settings are wrong:", str(error))
        return _read_own(Given(given.alias, {}))  # what it inherits would be reported twice
    inherit(given, original, databases[original])
    return replace(_read_connections(given, node), original=original)


def _read_own(given: Given) -> Configuration:
    testing = bool(given.database.get(TEST))
    if not testing:
        check_variables(given)
    address, peers = read_members(given)
    join = read_join(given, address)
    learner = read_learner(given)
    secrets, tls = read_credentials(given)
    discovery = read_discovery(given, tls is not None)
    secret, second_secret = (*(secrets.found if secrets else ()), None, None)[:2]
    check_security(given, address, (*peers, *join), secret, tls, sought=discovery is not None)
    if testing:
        # A test database is a group of its own: no peers, no ports, nothing fsynced, and a TestCase may
        # hold its transaction for minutes.
        address = LOCALHOST
        peers = (LOCALHOST,)
        join = ()
        secret = None
        second_secret = None
        tls = None
        discovery = None
    lease_timeout = values.read_seconds(given, "lease_timeout")
    name = read_name(given)
    timeout = values.read_seconds(given, "timeout")
    node = NodeConfig(
        name=name,
        address=address,
        peers=peers,
        secret=secret,
        tls=tls,
        timeout=timeout,
        election_timeout=values.read_seconds(given, "election_timeout"),
        fixed_election_timeout=given.option("election_timeout") is not None,
        apply_timeout=values.read_seconds(given, "apply_timeout"),
        max_transaction_bytes=values.read_bytes(given, "max_transaction_bytes"),
        wal_limit=values.read_bytes(given, "wal_limit"),
        page_size=values.read_page_size(given),
        log_entries=values.read_log_entries(given),
        log_bytes=values.read_bytes(given, "log_bytes"),
        snapshot_rate=values.read_bytes(given, "snapshot_rate"),
        lease_timeout=None if testing else lease_timeout,
        fixed_lease_timeout=given.option("lease_timeout") is not None,
        mode=read_mode(given),
        host=True if testing else values.read_host(given) or is_hosting_command(sys.argv),
        durable=not testing,
        registrars=sql.read_registrars(given),
        on_divergence=values.read_on_divergence(given),
        archive=None if testing else read_archive(given),
        backup_key=NO_KEY if testing else read_backup_key(given),
        observers=() if testing else (Sender(given.alias),),
        reluctant=not testing and is_short_lived(sys.argv),
        join=join,
        learner=learner and not testing,
        discovery=discovery,
        readmit=given.flag("E005", "readmit", default=values.DEFAULTS["readmit"]),
        group=values.read_label(given, "group", 'the same on all members, such as "shop-production"'),
        priority=values.read_priority(given),
        zone=values.read_label(given, "zone", 'such as "frankfurt"'),
        holds_cache=holds_cache(given.alias),
        second_secret=second_secret,
        founding_delay=min(BOOTSTRAP_DELAY_SECONDS, timeout / 2),  # the first write must not time out
    )
    return _read_connections(given, node, tuple(secrets.files) if secrets else ())


def _read_connections(given: Given, node: NodeConfig, secret_files: tuple[Path, ...] = ()) -> Configuration:
    """Read how the connections to a node behave."""
    max_staleness = values.read_seconds(given, "max_staleness")
    compatibility = sql.read_compatibility(given)
    sql.check_skipped_migrations(given, compatibility)
    default_isolation = "read committed" if compatibility == "postgresql" else "serializable"
    read_committed = sql.read_isolation_level(given, default_isolation) == "read committed"
    reports_slow = given.option("slow_statement") is not None
    return Configuration(
        node,
        Freshness(sql.read_level(given), max_staleness),
        sql.read_transaction_mode(given),
        sql.read_init_commands(given),
        secret_files,
        slow_statement=values.read_seconds(given, "slow_statement") if reports_slow else None,
        read_committed=read_committed,
        compatibility=compatibility,
        round_decimals=given.flag("E007", "round_decimals", default=False),
        collation=sql.read_collation(given, compatibility),
        read_only=is_read_only(given.database),
    )
