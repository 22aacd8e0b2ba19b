"""What the manual lets programs, settings, scripts and dashboards name keeps working.

A name leaves a list only together with an upgrade step in the changelog.
"""

from __future__ import annotations

import re
import shlex
import tomllib
from collections.abc import Callable
from dataclasses import fields
from importlib import import_module
from inspect import Parameter, get_annotations, getsource, signature
from pathlib import Path
from pkgutil import resolve_name
from typing import TypeVar

import pytest

from django_raftsqlite import metrics, urls
from django_raftsqlite.backend.configuration.environment import environment_variable
from django_raftsqlite.backend.configuration.given import OPTIONS
from django_raftsqlite.backend.web import access
from django_raftsqlite.cache import options as cache
from django_raftsqlite.http.api import ROUTES
from django_raftsqlite.management.commands import raft, runcluster
from django_raftsqlite.signals import SIGNALS, send_backup_finished

ROOT = Path(__file__).parents[2]

PINNED = (ROOT / "tests/fixtures/public_names.txt").read_text().splitlines()
"""The manual's names, with their parameters. Those after ``*`` are keywords, and ``=`` marks a default."""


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
    raft status --details
    raft init 10.0.0.1 10.0.0.2 --archive backups --encrypt --name shop --dir machines --beside staging --replace
    raft init 10.0.0.1 --no-encrypt
    raft serve --workers 2 --grace 60 --backup-at 03:00 --keep 14 -- gunicorn shop.wsgi
    raft serve --pause
    raft serve --reload --format json
    raft abort --yes --lose-later-writes --timeout 30 --database default
    raft analyze --database default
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
    raft recover --members 10.0.0.1:7100 --lose-later-writes --alone
    raft readdress 10.0.0.1:7100=10.1.0.1:7100 --database default
    raft node --database default
    raft locks --format json --database default
    raft unlock reports --yes --database default
    raft consumer reset search --database default
    raft only beat --lease 10 --database default -- celery beat
    raft once report --every day --attempts 3 --lease 10 --database default -- report.sh
    raft worker --queue-name mail --exclude-queues slow --attempts 3
    raft worker --backend default --lease 10 --batch --max-tasks 100 --database default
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
    raft backup --nightly 03:00 --drill
    raft backup --stop-encrypting
    raft backups /srv/backups --format json --database default
    raft backups --storage backups --adopt 'default-*'
    raft restore /srv/backups --yes --timeout 600 --database default
    raft restore --storage backups --to 2026-11-20T14:03:00Z
    raft restore --to-index 81233
    raft restore --from 3f2a9c --into old.sqlite3 --key backups.age.key
    raft rows shop.Order 1 2 --to 2026-11-20T14:03:00Z --overwrite --dry-run --force --database default
    raft drill /srv/backups --max-age 26h --key backups.age.key --database default
    raft drill --storage backups
    raft files import media --overwrite --storage default
    raft files export media --overwrite --storage default
    raft files undelete --since 2026-11-20T14:03:00Z --storage default
    raft files restore --to 2026-11-20T14:03:00Z --storage default
    raft files sweep --storage default
    raft load old.sqlite3 --yes --timeout 600 --database default
    raft load old.sqlite3 --noinput
    raft restore --no-input
    raft assess --try-migrations shop
    raft copy --from postgresql --to default --inexact --noinput
    raft compatibility --database default
    raft http --bind 127.0.0.1:4001 --advertise http://10.0.0.1:4001
    raft http --users users.json --allow-load backups --database default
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

LITERALS = """
    RAFTSQLITE_STATUS_TOKEN RAFTSQLITE_STATUS_ACCESS RAFTSQLITE_HTTP_USERS RAFTSQLITE_HTTP_TABLES
    RAFT_FENCE RAFT_TOKEN django_raftsqlite.statements raftsqlite.commit raftsqlite.lease_wait
    django_raftsqlite.management.dbbackup.Connector
"""
"""Django settings, environment variables, the logger, the spans, and the connector for django-dbbackup."""

CACHE_OPTIONS = "IGNORE_EXCEPTIONS MAX_BYTES MAX_VALUE_BYTES MAX_ENTRIES CULL_FREQUENCY"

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
    E001 E002 E003 E004 E005 E006 E007 E008 E009 E010 E011 E012 E013 E015 E020 E030 E033 E034
    W001 W002 W003 W004 W005 W006 W007 W008 W009 W010 W011 W012 W013 W014 W015 W016 W018
    W030 W051 W052 W053 W054 W060 E063 W064 W065 W066 W067 W068 I067 W075 I075 E076
"""

EVENTS = """
    connection_refused divergence_undecided leader_changed member_added member_learner member_promoted
    member_readmitted member_removed node_failed node_ready node_restored node_suspect session_began session_ended
    snapshot_begun snapshot_made snapshot_taken lock_lost node_goes_on node_stuck write_aborted write_overdue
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
    raftsqlite_member_room_bytes member
    raftsqlite_lease_held_seconds
    raftsqlite_aborted_writes_total
    raftsqlite_certificate_expiry_timestamp_seconds
    raftsqlite_drill_passed_timestamp_seconds
    raftsqlite_drill_failed_timestamp_seconds
    raftsqlite_change_follower_lag follower
"""
"""Metrics, with their labels besides ``alias``."""


def source() -> str:
    return "".join(path.read_text() for path in sorted((ROOT / "django_raftsqlite").rglob("*.py")))


def listed(text: str) -> list[tuple[str, list[str]]]:
    """Return the lines ``name: word word``."""
    parts = (line.strip().partition(": ") for line in text.strip().splitlines())
    return [(name, words.split()) for name, _, words in parts]


def instances_have(owner: type, name: str) -> bool:
    """Return whether a class or one of our bases of it declares an attribute, or sets it on ``self``."""
    ours = (each for each in owner.__mro__ if each.__module__.startswith("django_raftsqlite."))
    return any(name in get_annotations(each) or re.search(rf"self\.{name}\b.* = ", getsource(each)) for each in ours)


def takes_every_call(function: Callable[..., object], parameters: list[str]) -> bool:
    accepted = [each for each in signature(function).parameters.values() if each.name != "self"]
    named = [each for each in accepted if each.kind not in {Parameter.VAR_POSITIONAL, Parameter.VAR_KEYWORD}]
    positional = [each.name for each in named if each.kind != Parameter.KEYWORD_ONLY]
    names, count = [each.rstrip("=") for each in parameters], [*parameters, "*"].index("*")
    return (
        positional[:count] == names[:count]
        and set(names) - {"*"} <= {each.name for each in named}
        and {each.name for each in named if each.default is Parameter.empty} <= set(parameters)
    )


def is_kept(line: str) -> bool:
    """Return whether a pinned name or attribute is still there, and every call that it took still fits."""
    path, *parameters = f"django_raftsqlite.{line}".split()
    try:
        found = resolve_name(path)
    except AttributeError:
        home, _, name = path.rpartition(".")
        return isinstance(owner := resolve_name(home), type) and instances_have(owner, name)
    return not parameters or takes_every_call(found.__init__ if isinstance(found, type) else found, parameters)


def test_the_names_of_the_manual_are_kept_with_their_parameters_and_attributes() -> None:
    assert [line for line in PINNED if not is_kept(line)] == []


@pytest.mark.parametrize(
    "line",
    [
        "locks.gone",
        "locks.lock lease name",
        "locks.lock name * gone",
        "locks.lock name=",
        "locks.lock * lease=",
        "locks.Held.gone",
    ],
)
def test_a_lost_name_parameter_default_or_attribute_is_noticed(line: str) -> None:
    assert is_kept("locks.lock name * lease=")
    assert not is_kept(line)


def test_every_name_of_the_api_reference_is_pinned() -> None:
    headings = re.findall(r"^### ([\w.]+)", (ROOT / "docs" / "api.md").read_text(), re.MULTILINE)
    assert set(headings) - {line.split()[0] for line in PINNED} == set()


@pytest.mark.parametrize("module", sorted({line.split()[0].partition(".")[0] for line in PINNED if "." in line}))
def test_a_star_import_brings_no_type_variable(module: str) -> None:
    """A type variable called F would replace Django's."""
    imported = import_module(f"django_raftsqlite.{module}")
    assert [name for name in imported.__all__ if isinstance(getattr(imported, name), TypeVar)] == []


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


def test_the_documented_variables_logger_and_spans_keep_their_names() -> None:
    text = source()
    assert [name for name in LITERALS.split() if f'"{name}"' not in text] == []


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
    assert {"certs", "channels", "dns", "encryption", "http", "metrics", "progress"} <= extras.keys()
