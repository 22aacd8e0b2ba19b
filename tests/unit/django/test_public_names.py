"""What programs, settings, scripts and dashboards may name stays: here is all that any release documented.

A name may be added to a list, and is never removed from one. To rename something, keep the old name beside the new.
"""

from __future__ import annotations

import re
import shlex
import tomllib
from dataclasses import fields, replace
from functools import cache as once
from importlib import import_module
from inspect import Parameter, signature
from operator import attrgetter
from pathlib import Path
from pkgutil import resolve_name
from typing import TypeVar

import pytest

from django_raftsqlite import metrics, urls
from django_raftsqlite.batches import Result
from django_raftsqlite.cache import options as cache
from django_raftsqlite.configuration.environment import environment_variable
from django_raftsqlite.configuration.given import OPTIONS
from django_raftsqlite.http.api import ROUTES
from django_raftsqlite.management.commands import raft, runcluster
from django_raftsqlite.signals import SIGNALS, send_backup_finished
from django_raftsqlite.web import access
from tests.support.documented_names import NAMES, listed
from tests.support.public_names import IMPORTED, PINNED, UNDOCUMENTED, exported, lines_of, public_modules

ROOT = Path(__file__).parents[3]


ARGUMENTS = """
    django_raftsqlite.reads: level using max_staleness session
    django_raftsqlite.retry: attempts on using
    django_raftsqlite.session_token: using
    django_raftsqlite.node_status: using
    django_raftsqlite.health_check.RaftNode: alias leader max_lag sync
    django_raftsqlite.middleware.SessionConsistencyMiddleware.unavailable: request exception
    django_raftsqlite.batches.execute: statements atomic using timeout
    django_raftsqlite.batches.send: statements atomic using timeout failed
    django_raftsqlite.batches.flush: using timeout
    django_raftsqlite.later.insert: instance using
    django_raftsqlite.later.update: queryset values
    django_raftsqlite.later.flush: using timeout
    django_raftsqlite.locks.lock: name lease wait using
    django_raftsqlite.locks.Held.atomic: self
    django_raftsqlite.locks.Held.check: self
    django_raftsqlite.notices.notify: channel payload using
    django_raftsqlite.notices.anotify: channel payload using
    django_raftsqlite.notices.listen: channels after using
    django_raftsqlite.notices.Listener.wait: timeout
    django_raftsqlite.notices.Notice: channel payload place missed
    django_raftsqlite.changes.Batch: changes missed
    django_raftsqlite.changes.Change: table key operation
    django_raftsqlite.keys.Entry: value version ttl
    django_raftsqlite.keys.Namespace: name using
    django_raftsqlite.keys.Namespace.get: key default
    django_raftsqlite.keys.Namespace.entry: key
    django_raftsqlite.keys.Namespace.get_many: keys
    django_raftsqlite.keys.Namespace.keys: prefix after limit
    django_raftsqlite.keys.Namespace.set: key value ttl version
    django_raftsqlite.keys.Namespace.set_many: values ttl
    django_raftsqlite.keys.Namespace.incr: key by ttl
    django_raftsqlite.keys.Namespace.delete: key version
    django_raftsqlite.keys.Namespace.clear: self
    django_raftsqlite.cache.GroupCache.set: key value timeout version nx
    django_raftsqlite.cache.GroupCache.aset: key value timeout version nx
    django_raftsqlite.cache.GroupCache.ttl: key version
    django_raftsqlite.cache.GroupCache.attl: key version
    django_raftsqlite.cache.GroupCache.delete_pattern: pattern version
    django_raftsqlite.cache.GroupCache.adelete_pattern: pattern version
    django_raftsqlite.cache.GroupCache.lock: key version timeout sleep blocking_timeout
    django_raftsqlite.cache.lock.Lock.acquire: blocking
    django_raftsqlite.cache.lock.Lock.aacquire: blocking
    django_raftsqlite.cache.lock.Lock.release: self
    django_raftsqlite.cache.lock.Lock.arelease: self
"""

RENAMED = {("Result", "footprint"): "access_set"}
"""The present names of released parameters, by their callable and their former name."""

SIGNAL_ARGUMENTS = """
    divergence_detected: node member suspect reason index
    leader_changed: node leader previous term
    later_failed: model code
    member_changed: node member change index
    node_ready: node leader index
"""

COMMANDS = """
    raft status --format json --database default
    raft status --wait 300
    raft status --watch
    raft transactions --format json --database default
    raft end 3f2a9c --timeout 10 --database default
    raft retry --timeout 10 --database default
    raft verify --format json --timeout 600 --database default
    raft snapshot --timeout 60 --database default
    raft add 10.0.0.4:7100 --learner --timeout 10 --database default
    raft remove 10.0.0.4:7100 --timeout 10 --database default
    raft transfer --timeout 10 --database default
    raft transfer 10.0.0.3:7100
    raft recover --members 10.0.0.1:7100 10.0.0.2:7100 --yes --database default
    raft recover --members 10.0.0.1:7100 --fail-request
    raft readdress 10.0.0.1:7100=10.1.0.1:7100 --database default
    raft node --database default
    raft locks --format json --database default
    raft unlock reports --yes --database default
    raft consumer reset search --database default
    raft only beat --lease 10 --database default -- celery beat
    raft once report --every day --attempts 3 --lease 10 --database default -- report.sh
    raft worker --queue mail --backend default --lease 10 --batch --max-tasks 100 --database default
    raft keys get settings mode --database default
    raft keys set settings limit 5 --json --ttl 60 --database default
    raft keys delete settings mode --database default
    raft keys list settings m --database default
    raft keys set settings limit 5 --if-version 3
    raft keys delete settings mode --if-version 3
    raft keys incr counters visits 2 --ttl 60 --database default
    raft keys version settings mode --database default
    raft keys get-many settings mode limit --database default
    raft keys set-many settings --ttl 60 --database default
    raft cert init --name shop --dir certificates --days 3650
    raft cert issue db1.example.com 10.0.0.1 --dir certificates --days 730 --out db1
    raft backup /srv/backups --compress --keep 14 --database default
    raft backup --storage backups
    raft backups /srv/backups --format json --database default
    raft backups --storage backups --adopt 'default-*'
    raft restore /srv/backups --yes --timeout 600 --database default
    raft restore --storage backups --to 2026-11-20T14:03:00Z
    raft restore --to-index 81233
    raft load old.sqlite3 --yes --timeout 600 --database default
    raft load old.sqlite3 --noinput
    raft restore --no-input
    raft assess --try-migrations shop
    raft copy --from postgresql --to default --noinput
    raft compatibility --database default
    raft http --bind 127.0.0.1:4001 --users users.json --allow-load backups --database default
    runcluster --nodes 3 --port 8000 --raft-port 7100 --dir data --noreload --no-restart
    runcluster --migrate --run "loaddata shop"
"""
"""Command lines with every command and argument."""

SETTINGS = """
    node peers join role readmit secret tls reads max_staleness timeout lease_timeout transaction_mode init_command
    functions election_timeout apply_timeout max_transaction_bytes wal_limit log_entries log_bytes snapshot_rate
    on_divergence archive mode host group slow_statement follows port_offset priority zone page_size isolation_level
    compatibility collation round_decimals skip_postgresql_sql
"""
"""Keys of OPTIONS."""

CACHE_OPTIONS = "IGNORE_EXCEPTIONS MAX_BYTES MAX_ENTRIES CULL_FREQUENCY"

HTTP_ROUTES = """
    /db/execute: POST
    /db/query: GET POST
    /db/request: POST
    /db/load: POST
    /db/backup: GET
    /keys/: GET PUT POST DELETE
    /status: GET
    /nodes: GET
    /leader: GET
    /readyz: GET
"""

CHECKS = """
    E001 E002 E003 E004 E005 E006 E007 E008 E009 E010 E011 E012 E013 E020 E030 E033 E034
    W001 W002 W003 W004 W005 W006 W007 W008 W009 W010 W011 W012 W013 W014 W015 W016 W018
    W030 W051 W052 W053 W054 W060 W063 W064 W065 W066 W067 W068 I067
"""

EVENTS = """
    connection_refused divergence_undecided leader_changed member_added member_learner member_promoted
    member_readmitted member_removed node_failed node_ready node_restored node_suspect session_began session_ended
    snapshot_begun snapshot_made snapshot_taken lock_lost node_goes_on node_stuck
"""
"""Values of ``raft_event`` in log records."""

METRICS = """
    raftsqlite_up
    raftsqlite_node_info
    raftsqlite_leads
    raftsqlite_has_leader
    raftsqlite_failed
    raftsqlite_suspect
    raftsqlite_ready
    raftsqlite_term
    raftsqlite_commit_index
    raftsqlite_applied_index
    raftsqlite_lag_entries
    raftsqlite_version
    raftsqlite_elections_total
    raftsqlite_leader_changes_total
    raftsqlite_members
    raftsqlite_voters
    raftsqlite_voters_reachable
    raftsqlite_member_reachable member
    raftsqlite_member_lag_entries member
    raftsqlite_member_round_trip_seconds member
    raftsqlite_member_clock_offset_seconds member
    raftsqlite_writes_total end
    raftsqlite_commit_seconds
    raftsqlite_lease_wait_seconds
    raftsqlite_read_barrier_seconds
    raftsqlite_current_reads_total by
    raftsqlite_read_lease_wait_seconds
    raftsqlite_rebases_total
    raftsqlite_conflicts_total
    raftsqlite_dropped_writes_total
    raftsqlite_waiting
    raftsqlite_row_lock_waiters table
    raftsqlite_batch_transactions
    raftsqlite_batch_bytes
    raftsqlite_fsync_seconds
    raftsqlite_apply_seconds
    raftsqlite_applying_seconds
    raftsqlite_log_entries
    raftsqlite_log_bytes
    raftsqlite_wal_bytes
    raftsqlite_member_database_bytes member
    raftsqlite_member_disk_free_bytes member
    raftsqlite_oldest_snapshot_seconds
    raftsqlite_snapshot_sent_bytes_total
    raftsqlite_snapshot_received_bytes_total
    raftsqlite_last_backup_timestamp_seconds
    raftsqlite_archive_behind_entries
    raftsqlite_archive_gap
    raftsqlite_cache_hits_total
    raftsqlite_cache_misses_total
    raftsqlite_attached_processes
    raftsqlite_origins
    raftsqlite_outcomes
    raftsqlite_stuck
    raftsqlite_archive_failing
    raftsqlite_member_copy_bytes member
    raftsqlite_member_copy_received_bytes member
    raftsqlite_member_catch_up_seconds member
"""
"""Metrics, with their labels besides ``alias``."""


def source() -> str:
    return "".join(path.read_text() for path in sorted((ROOT / "django_raftsqlite").rglob("*.py")))


@pytest.mark.parametrize(("module", "names"), listed(NAMES))
def test_a_documented_name_can_be_imported(module: str, names: list[str]) -> None:
    imported = import_module(module)
    assert [name for name in names if not hasattr(imported, name)] == []


@pytest.mark.parametrize("module", public_modules())
def test_a_star_import_brings_no_type_variable(module: str) -> None:
    """A type variable called F would replace Django's."""
    imported = import_module(module)
    assert [name for name in imported.__all__ if isinstance(getattr(imported, name), TypeVar)] == []


@pytest.mark.slow
def test_every_stated_name_is_pinned() -> None:
    """``python -m tests.support.public_names`` pins new names."""
    assert stated_today() <= set(PINNED.read_text().splitlines())


def undocumented_names() -> set[str]:
    """Return each "module.name" in an ``__all__`` that the API reference lacks, under all of its paths."""
    headings = re.findall(r"^### ([\w.]+)", (ROOT / "docs" / "api.md").read_text(), re.MULTILINE)
    documented = {(path.rpartition(".")[2], id(resolve_name(f"django_raftsqlite.{path}"))) for path in headings}
    return {
        f"{module}.{name}"
        for module, path in public_modules().items()
        for name in exported(path)
        if (name, id(getattr(import_module(module), name))) not in documented
    }


def test_a_new_public_name_is_in_the_manual() -> None:
    """Add the name to docs/generate_api.py if users need it. Otherwise, leave it out of ``__all__``."""
    released = {f"{module}.{name}" for module, names in listed(UNDOCUMENTED.read_text()) for name in names}
    assert undocumented_names() == released


@pytest.mark.parametrize(("path", "members"), listed(IMPORTED.read_text()))
def test_a_class_that_a_release_exported_by_importing_it_keeps_its_members(path: str, members: list[str]) -> None:
    found = resolve_name(path)
    assert [member for member in members if not hasattr(found, member)] == []


@once
def stated_today() -> set[str]:
    return lines_of()


def is_kept(line: str) -> bool:
    """Return whether a pinned name or attribute is still there, and every call that it took still fits."""
    module, path, *parameters = line.split()
    found = import_module(module)
    if path.partition(".")[0] not in found.__all__:
        return isinstance(getattr(found, path, None), TypeVar)
    try:
        found = attrgetter(path)(found)
    except AttributeError:
        return line in stated_today()  # only an instance has it
    if not parameters:
        return True
    accepted = [each for each in signature(found).parameters.values() if each.name not in {"self", "cls"}]
    named = [each for each in accepted if each.kind not in {Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD}]
    positional = [each.name for each in named if each.kind != Parameter.KEYWORD_ONLY]
    names, count = [each.rstrip("=") for each in parameters], [*parameters, "*"].index("*")
    # A renamed parameter keeps its position under the new name, and its old name as a keyword.
    today = [RENAMED.get((path, name), name) for name in names[:count]]
    return (
        positional[:count] == today
        and set(names) - {"*"} <= {each.name for each in named}
        and {each.name for each in named if each.default is Parameter.empty} <= set(parameters)
    )


def test_the_names_of_all_releases_are_kept_with_their_parameters_and_attributes() -> None:
    assert [line for line in PINNED.read_text().splitlines() if not is_kept(line)] == []


@pytest.mark.parametrize(
    "line",
    [
        "locks _held",
        "locks lock lease name",
        "locks lock name * gone",
        "locks lock name=",
        "locks lock * lease=",
        "locks Held.gone",
        "batches Result columns= gone=",
    ],
)
def test_a_lost_name_parameter_default_or_attribute_is_noticed(line: str) -> None:
    assert is_kept("django_raftsqlite.locks lock name * lease=")
    assert not is_kept(f"django_raftsqlite.{line}")


def test_a_results_footprint_is_its_access_set() -> None:
    for result in Result(footprint="one"), Result(access_set="one"), Result(None, [], -1, None, None, "one"):
        assert (result.footprint, result.access_set, result) == ("one", "one", Result())
        assert replace(result, footprint="two").access_set == replace(result, access_set="two").footprint == "two"
        result.footprint = "three"
        assert result.access_set == "three"


@pytest.mark.parametrize(("path", "names"), listed(ARGUMENTS))
def test_a_documented_argument_can_be_given(path: str, names: list[str]) -> None:
    found = resolve_name(path)
    assert [name for name in names if name not in signature(found).parameters] == []


def test_receivers_of_signals_are_given_the_documented_arguments() -> None:
    signals = import_module("django_raftsqlite.signals")
    events = {id(signal): {field.name for field in fields(event)} for event, signal in SIGNALS.items()}
    for name, arguments in listed(SIGNAL_ARGUMENTS):
        assert set(arguments) <= events[id(getattr(signals, name))], name
    of_a_backup = {"using", "node", "place", "manifest", "seconds", "error"}
    assert of_a_backup <= signature(send_backup_finished).parameters.keys()


@pytest.mark.slow
@pytest.mark.parametrize("line", [line.strip() for line in COMMANDS.strip().splitlines()])
def test_a_documented_command_line_is_understood(line: str) -> None:
    command, *words = shlex.split(line)
    parser = {"raft": raft.Command, "runcluster": runcluster.Command}[command]().create_parser("manage.py", command)
    parser.parse_args(words)


def test_the_documented_settings_are_known() -> None:
    assert set(SETTINGS.split()) <= set(OPTIONS)
    assert environment_variable("default") == "RAFTSQLITE_DEFAULT"
    text = source()
    assert all(
        f'"{name}"' in text
        for name in ("RAFTSQLITE_STATUS_TOKEN", "RAFTSQLITE_STATUS_ACCESS", "RAFTSQLITE_HTTP_USERS")
    )


def test_the_documented_options_of_the_cache_are_accepted() -> None:
    assert set(CACHE_OPTIONS.split()) <= set(cache.NAMES)


def test_the_documented_routes_of_the_http_api_take_their_methods() -> None:
    there = {(route.path, method) for route in ROUTES for method in route.methods}
    assert {(path, method) for path, methods in listed(HTTP_ROUTES) for method in methods} <= there


def test_the_documented_checks_can_be_silenced_by_their_ids() -> None:
    assert set(CHECKS.split()) <= set(re.findall(r"\b[EWI]0\d\d\b", source()))
    assert "raftsqlite." in source()


def test_log_records_name_the_documented_events() -> None:
    named = re.findall(r'"raft_event": f?"([\w{}]+)"', source())
    patterns = [re.sub(r"\{\w+\}", r"\\w+", name) for name in named]
    assert [event for event in EVENTS.split() if not any(re.fullmatch(each, event) for each in patterns)] == []


def test_the_documented_metrics_are_there_with_their_labels() -> None:
    there = {figure.exposed: list(figure.labels) for figure in metrics.FIGURES} | {metrics.UP: []}
    documented = {name: labels for name, *labels in map(str.split, METRICS.strip().splitlines())}
    assert {name: there.get(name) for name in documented} == documented


def test_the_documented_pages_are_where_they_were() -> None:
    assert urls.app_name == "django_raftsqlite"
    routes = {pattern.name: str(pattern.pattern) for pattern in urls.urlpatterns}
    assert {name: routes.get(name) for name in ("livez", "readyz", "status", "metrics")} == {
        "livez": "livez",
        "readyz": "readyz",
        "status": "status",
        "metrics": "metrics",
    }


def test_the_documented_permissions_are_asked_for() -> None:
    assert (access.VIEW, access.CHANGE) == ("django_raftsqlite.view_raft", "django_raftsqlite.change_raft")
    assert {"view_raft", "change_raft"} <= {codename for codename, _ in access.PERMISSIONS}


def test_the_documented_extras_can_be_installed() -> None:
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    assert {"certs", "dns", "http", "metrics", "progress"} <= extras.keys()
