"""``manage.py raft``: a node and its group, members, backups of all kinds, certificates; see ``raft --help``."""

from __future__ import annotations

import dataclasses
import getpass
import json
import os
import signal
import sys
import time
from argparse import SUPPRESS, ArgumentParser
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError
from django.db import DEFAULT_DB_ALIAS, connections

from django_raftsqlite.common.addresses import parse_address
from django_raftsqlite.configuration import Configuration, configure
from django_raftsqlite.exceptions import HostLost, OperationalError
from django_raftsqlite.management import lock_verbs
from django_raftsqlite.management.backup_verbs import BackupVerbs, add_verbs
from django_raftsqlite.management.certificates import add_cert, run_cert
from django_raftsqlite.management.http import add_http, run_http
from django_raftsqlite.management.keys import add_keys, run_keys
from django_raftsqlite.management.service import StopSignals, notify
from django_raftsqlite.management.text import at_work, outcome_of, render
from django_raftsqlite.node.api import NodeConfig
from django_raftsqlite.node.attach.client import AttachedNode
from django_raftsqlite.node.process import ProcessNode
from django_raftsqlite.node.recovery import plan_recovery, readdress
from django_raftsqlite.node.registry import attach_node, open_node
from django_raftsqlite.status import aliases, has_leader

POLL = 1.0
VERIFY_POLL = 0.2

REMOVED = 3
"""Exit status of a node that was removed from its group: restarting it will not help."""


class Command(BaseCommand):
    """One command, a sub-command for each thing to do with a node."""

    help = "Inspects and manages the Raft group of a database, or hosts this machine's node."
    requires_system_checks: list[str] = []

    def add_arguments(self, parser: ArgumentParser) -> None:
        verbs = parser.add_subparsers(dest="verb", required=True, metavar="VERB")
        status = verbs.add_parser(
            "status", help="show the node and its group; exit status 1 if no leader is reachable"
        )
        status.add_argument("--format", choices=["table", "json"], default="table", help="default: table")
        status.add_argument(
            "--wait",
            type=float,
            metavar="SECONDS",
            help="wait until the node serves, with everything that was committed when it found a leader; exit "
            "status 1 if that takes longer",
        )
        status.add_argument("--watch", action="store_true", help="show it again every second, until Ctrl-C")
        transactions = verbs.add_parser(
            "transactions",
            help="list the transactions of all nodes that hold the write lease or wait for it",
        )
        transactions.add_argument("--format", choices=["table", "json"], default="table", help="default: table")
        end = verbs.add_parser(
            "end",
            help="end a transaction of any node: its program gets an error, and nothing of it is committed; exit "
            "status 1 if it cannot be ended, for example because it is committed",
        )
        end.add_argument("id", metavar="ID", help="as `raft transactions` shows it")
        end.add_argument("--timeout", type=float, default=5.0, metavar="SECONDS", help="how long to wait; default: 5")
        verify = verbs.add_parser(
            "verify",
            help="compare the full content of all members at one log index while they keep running; exit status 1 "
            "if it differs, 2 if not all members answered or the command could not run",
        )
        verify.add_argument("--format", choices=["table", "json"], default="table", help="default: table")
        verify.add_argument(
            "--timeout", type=float, default=600.0, metavar="SECONDS", help="how long to wait; default: 600"
        )
        snapshot = verbs.add_parser(
            "snapshot",
            help="flush the database file to disk and truncate this node's Raft log; this is not a backup, and it "
            "happens automatically as the log grows",
        )
        snapshot.add_argument(
            "--timeout", type=float, default=60.0, metavar="SECONDS", help="how long to wait; default: 60"
        )
        retry = verbs.add_parser(
            "retry",
            help="make a stuck node try now what it could not apply, without waiting for its next attempt; exit "
            "status 1 if it still cannot",
        )
        retry.add_argument(
            "--timeout", type=float, default=60.0, metavar="SECONDS", help="how long to wait; default: 60"
        )
        add = verbs.add_parser(
            "add",
            help="add a member; it becomes a voter when it has caught up",
        )
        add.add_argument("address", metavar="HOST:PORT", help='its OPTIONS["node"]')
        add.add_argument("--learner", action="store_true", help="never let it vote: a read replica")
        remove = verbs.add_parser("remove", help="remove a member, whether it is running or not")
        remove.add_argument("address", metavar="HOST:PORT", help='its OPTIONS["node"]')
        transfer = verbs.add_parser("transfer", help="make another voter the leader")
        transfer.add_argument("address", metavar="HOST:PORT", nargs="?", default="", help="default: the best suited")
        changes = (add, remove, transfer)
        for verb in changes:
            verb.add_argument(
                "--timeout", type=float, default=10.0, metavar="SECONDS", help="how long to wait; default: 10"
            )
        recover = verbs.add_parser(
            "recover",
            help="start a new group from this node's data, when more than half of the voters are lost for good, or "
            "when no member can apply what is committed",
        )
        recover.add_argument(
            "--members",
            nargs="+",
            required=True,
            metavar="HOST:PORT",
            help="the members of the new group, including this node; the others begin empty",
        )
        recover.add_argument(
            "--fail-request",
            action="store_true",
            help="decide that the request failed that this node could not apply, or was applying when it ended",
        )
        recover.add_argument(
            "--yes", action="store_true", help="do it; without it, only print the plan, with exit status 1"
        )
        readdress = verbs.add_parser(
            "readdress",
            help="when all machines have new addresses: tell them to this stopped member, and to each of the others",
        )
        readdress.add_argument(
            "addresses",
            nargs="+",
            metavar="OLD=NEW",
            help="a member's old and new HOST:PORT; the same on all members",
        )
        node = verbs.add_parser(
            "node",
            help="host the node without serving pages, until SIGTERM or SIGINT; exit status 3 if it was removed from "
            "its group, 1 if it failed",
        )
        add_cert(verbs)
        for verb in (
            status,
            transactions,
            end,
            verify,
            snapshot,
            retry,
            node,
            recover,
            readdress,
            *changes,
            *add_keys(verbs),
            add_http(verbs),
            *lock_verbs.add_verbs(verbs),
            *add_verbs(verbs),
        ):
            verb.add_argument(
                "--database", default=DEFAULT_DB_ALIAS, metavar="ALIAS", help=f"default: {DEFAULT_DB_ALIAS}"
            )
            # Django takes these anywhere on the line; a sub-parser must not stumble over them.
            for option in ("--settings", "--pythonpath"):
                verb.add_argument(option, default=SUPPRESS, help=SUPPRESS)

    def handle(  # noqa: PLR0912 - one for each kind of verb
        self, *_args: Any, verb: str, database: str = DEFAULT_DB_ALIAS, **options: Any
    ) -> None:
        if verb == "cert":  # before there are settings that name its files
            self._tell(run_cert(options))
            return
        if verb == "verify":
            try:
                self.verify(configuration_of(database).node, options["format"], options["timeout"])
            except (CommandError, ImproperlyConfigured, OperationalError) as error:
                raise CommandError(str(error), returncode=2) from error  # 1 would mean that the contents differ
            return
        configuration = configuration_of(database)
        if verb == "status":
            self.show_status(database, configuration.node, options)
        elif verb == "transactions":
            told = self._status(configuration.node)
            self._tell(json.dumps(told["transactions"], indent=2) if options["format"] == "json" else at_work(told))
        elif verb in lock_verbs.VERBS:
            lock_verbs.run(self, verb, configuration.node, {**options, "database": database}, self._status)
        elif verb == "end":
            self.end_transaction(configuration.node, options["id"], options["timeout"])
        elif verb in {"snapshot", "retry"}:
            self.have_done(configuration.node, verb, options["timeout"])
        elif verb == "keys":
            run_keys(database, options, self.stdout)
        elif verb == "recover":
            self.recover(configuration.node, options["members"], options["fail_request"], options["yes"])
        elif verb == "readdress":
            self.readdress(configuration.node, options["addresses"])
        elif verb == "node":
            self.host_node(configuration.node)
        elif verb == "http":
            run_http(database, configuration.node, options, self._ready)
        elif verb in {"add", "remove", "transfer"}:
            self.change_members(configuration.node, verb, options)
        else:
            BackupVerbs(self, database, configuration.node, options).run(verb)

    def change_members(self, config: NodeConfig, verb: str, options: Mapping[str, Any]) -> None:
        """Ask the leader for a change, through the process that hosts this node. Exits with 1 when it is refused."""
        address = options["address"]
        fault = parse_address(address) if address else None
        if isinstance(fault, str):
            raise CommandError(f"{address!r} is not an address: {fault}")
        node = self._attach(config)
        try:
            done = node.change_members(
                verb, address, learner=options.get("learner", False), timeout=options["timeout"]
            )
        except (HostLost, OperationalError) as error:
            raise CommandError(str(error), returncode=1) from error
        finally:
            node.close()
        self._tell(done)

    def end_transaction(self, config: NodeConfig, name: str, timeout: float) -> None:
        """End a transaction of any node. Exits with 1 if that is not possible."""
        try:
            user = getpass.getuser()
        except (KeyError, OSError):  # a container's user may have no name
            user = f"user {os.getuid()}"
        node = self._attach(config)
        try:
            done = node.end_transaction(name, f"{user} with `raft end` on {config.address}", timeout=timeout)
        except OperationalError as error:
            raise CommandError(str(error), returncode=1) from error
        finally:
            node.close()
        self._tell(done)

    def recover(self, config: NodeConfig, members: list[str], fail_request: bool, yes: bool) -> None:
        """Begin a new group with this node's content; see :mod:`~django_raftsqlite.node.recovery`."""
        for address in members:
            fault = parse_address(address)
            if isinstance(fault, str):
                raise CommandError(f"{address!r} is not an address: {fault}")
        try:
            plan = plan_recovery(config, members, fail_request=fail_request)
            self.stdout.write(plan.text)
            if not yes:
                raise CommandError("nothing was done; write --yes to do it", returncode=1)
            plan.carry_out()
        except OperationalError as error:
            raise CommandError(str(error), returncode=1) from error
        self._tell(f"{config.address} begins a new group when it is started")

    def readdress(self, config: NodeConfig, pairs: list[str]) -> None:
        """Record the members' new addresses."""
        addresses = {old: new for old, _, new in (pair.partition("=") for pair in pairs)}
        for address in (*addresses, *addresses.values()):
            fault = parse_address(address)
            if isinstance(fault, str):
                raise CommandError(f"{address!r} is not an address: {fault}. Write OLD=NEW, each as HOST:PORT")
        try:
            self._tell(readdress(config, addresses))
        except OperationalError as error:
            raise CommandError(str(error), returncode=1) from error

    def show_status(self, alias: str, config: NodeConfig, options: Mapping[str, Any]) -> None:
        """Ask the process that hosts the node; this one never does. Exits with 1 without a leader in reach."""
        if options["wait"] is not None:
            self._wait_until_it_serves(config, options["wait"])
        if options["watch"]:
            self._watch(alias, config, options["format"])
        elif not has_leader(self._show(alias, config, options["format"])):
            sys.exit(1)

    def _show(self, alias: str, config: NodeConfig, form: str) -> dict[str, Any]:
        status = self._status(config)
        self._tell(json.dumps(status, indent=2) if form == "json" else render(alias, status))
        return status

    def _watch(self, alias: str, config: NodeConfig, form: str) -> None:
        with suppress(KeyboardInterrupt):
            while True:
                try:
                    self._show(alias, config, form)
                except CommandError as error:  # the node may be restarting
                    self.stderr.write(str(error))
                time.sleep(POLL)

    def _wait_until_it_serves(self, config: NodeConfig, seconds: float) -> None:
        deadline = time.monotonic() + seconds
        sought: int | None = None
        while True:
            try:
                status = self._status(config)
            except CommandError as error:
                missing = str(error)
            else:
                if sought is None and has_leader(status):
                    sought = status["commit_index"]
                if sought is None:
                    missing = status.get("problem") or "it knows no leader that it reaches"
                elif fault := status.get("suspect") or status.get("stuck"):
                    missing = fault
                elif status["applied_index"] < sought:
                    missing = f"it has applied log entries up to {status['applied_index']} of {sought}"
                else:
                    return
            if time.monotonic() > deadline:
                raise CommandError(f"{config.address} does not serve after {seconds:g} s: {missing}", returncode=1)
            time.sleep(VERIFY_POLL)

    def _status(self, config: NodeConfig) -> dict[str, Any]:
        node = self._attach(config)
        try:
            status: dict[str, Any] = node.status()
            return status
        except HostLost as error:
            raise CommandError(str(error), returncode=1) from error
        finally:
            node.close()

    def verify(self, config: NodeConfig, form: str, timeout: float) -> None:
        """Order a verification, wait for all members, and show what they found. Exits with 1 or 2, see the help."""
        node = self._attach(config)
        try:
            verification = node.verify(timeout=config.timeout)
            deadline = time.monotonic() + timeout
            seen: dict[str, Mapping[str, Any]] = {}
            while True:
                found = outcome_of(verification, node.status()["members"], seen)
                if found.complete or time.monotonic() > deadline:
                    break
                time.sleep(VERIFY_POLL)
        finally:
            node.close()
        self.stdout.write(json.dumps(found.told, indent=2) if form == "json" else found.render())
        if found.status:
            sys.exit(found.status)

    def have_done(self, config: NodeConfig, verb: str, timeout: float) -> None:
        """Have the process that hosts this node cut its log, or try again what it could not apply.

        Exits with 1 when that was not done in time.
        """
        node = self._attach(config)
        try:
            done = (node.snapshot if verb == "snapshot" else node.retry)(timeout=timeout)
        except OperationalError as error:
            raise CommandError(str(error), returncode=1) from error
        finally:
            node.close()
        self._tell(done)

    def _attach(self, config: NodeConfig) -> AttachedNode:
        try:
            node = attach_node(config)
        except OperationalError as error:
            raise CommandError(str(error), returncode=1) from error
        if node is None:
            raise CommandError(
                f"no process hosts the node of {config.name}. Start one: manage.py raft node, or a web server.",
                returncode=1,
            )
        return node

    def host_node(self, config: NodeConfig) -> None:
        """Host until SIGTERM or SIGINT, even if OPTIONS["host"] keeps other processes from it."""
        stop = StopSignals(signal.SIGTERM, signal.SIGINT)
        node = open_node(dataclasses.replace(config, host=True, reluctant=False))
        try:
            self._serve(node, config, stop)
        finally:
            self._notify("STOPPING=1")
            node.close()
        self._tell(f"stopped hosting {config.address}")

    def _serve(self, node: ProcessNode, config: NodeConfig, stop: StopSignals) -> None:
        waiting = hosting = False
        while not stop.within(POLL if hosting or waiting else 0.0):
            try:
                status = node.status()
            except OperationalError as error:
                raise CommandError(str(error)) from error
            if not node.hosting:
                # A guest of the process that hosts; when that one ends, the next status() takes over.
                if not waiting:
                    self._ready(f"process {status['host']['pid']} hosts {config.address}: waiting to take over")
                waiting = True
            else:
                if not hosting:
                    self._ready(f"hosting {config.address} ({config.name})")
                hosting = True
                if status["role"] == "failed":
                    raise CommandError(
                        f"the node stopped itself: {status['reason']}",
                        returncode=REMOVED if status.get("removed") else 1,
                    )

    def _ready(self, text: str) -> None:
        """Other processes can be started now; a leader may still be missing, since all members start like this."""
        self._tell(text)
        self._notify(f"READY=1\nSTATUS={text}")

    def _tell(self, text: str) -> None:
        self.stdout.write(text)
        self.stdout.flush()  # a log is a pipe, and this process runs for long

    def _notify(self, state: str) -> None:
        try:
            notify(state)
        except OSError as error:
            self.stderr.write(f"systemd was not told {state.splitlines()[0]} (NOTIFY_SOCKET): {error}")


def configuration_of(alias: str) -> Configuration:
    """Return the settings of an alias that uses this backend. Raises CommandError or ImproperlyConfigured."""
    settings = connections.settings
    if alias not in settings:
        raise CommandError(f"there is no database {alias!r}; DATABASES has {', '.join(map(repr, settings))}")
    if alias not in aliases():
        raise CommandError(
            f'DATABASES["{alias}"]["ENGINE"] is {settings[alias]["ENGINE"]!r}, not "django_raftsqlite": '
            "it has no node"
        )
    return configure(alias, settings[alias])
