"""``manage.py runcluster``: any project's runserver, once per node of a local cluster."""

from __future__ import annotations

import copy
import dataclasses
import json
import shlex
import signal
import socket
import sys
from argparse import ArgumentParser
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError
from django.core.management.color import supports_color
from django.db import connections
from django.utils.autoreload import get_child_arguments
from django.utils.termcolors import colorize

from ...backend.configuration import configure
from ...backend.configuration.environment import MERGED, environment_variable, merge, read_environment
from ...backend.configuration.following import followed_by
from ...backend.configuration.purposes import holds_models
from ...backend.configuration.setups import with_setups
from ...backend.nodes import aliases as our_aliases
from ...core.common.clock import monotonic
from ...core.common.wording import escape_unencodable
from ...core.exceptions import OperationalError
from ...core.node.api import NodeConfig
from ...core.node.registry import hosted_status
from ...ops.assessing.sources import shown
from ..context import command_errors
from ..local.cluster import LOOPBACK, ClusterError, PlannedNode, plan_cluster, require_free_ports
from ..local.reloading import FileWatch
from ..local.second_terminal import VARIABLE, announced
from ..local.supervisor import Report, Supervisor
from ..processes.child import Program
from ..text import table

COLOURS = ("cyan", "green", "yellow", "magenta", "blue", "red")
PROBE_TIMEOUT_SECONDS = 1.0


class Command(BaseCommand):
    """Plans the cluster, and lets a :class:`Supervisor` run one ``runserver`` per node."""

    help = "Runs one development server per node of a local cluster; their data stays in --dir."
    requires_system_checks: list[str] = []

    def add_arguments(self, parser: ArgumentParser) -> None:
        parser.add_argument("--nodes", type=int, default=3, help="number of nodes (default: 3)")
        parser.add_argument("--port", type=int, default=8000, help="the first node's HTTP port (default: 8000)")
        parser.add_argument("--raft-port", type=int, default=7100, help="the first node's Raft port (default: 7100)")
        parser.add_argument(
            "--dir",
            type=Path,
            default=Path(".raftsqlite"),
            help="where the nodes keep their data (default: .raftsqlite)",
        )
        parser.add_argument(
            "--migrate",
            action="store_true",
            help="migrate the databases that hold the project's tables, when there is a leader",
        )
        parser.add_argument(
            "--run",
            action="append",
            default=[],
            metavar="COMMAND",
            help='run a management command once, after --migrate, such as --run "loaddata shop"; may be repeated',
        )
        parser.add_argument("--noreload", action="store_true", help="do not restart the nodes when code changes")
        parser.add_argument("--no-restart", action="store_true", help="do not restart a node that ends")

    def handle(self, *_args: Any, **options: Any) -> None:
        escape_unencodable()
        self._colour = not options["no_color"] and (options["force_color"] or supports_color())
        aliases = our_aliases()
        if not aliases:
            raise CommandError(with_setups('no database in DATABASES has the ENGINE "django_raftsqlite"'))
        with command_errors(ClusterError, ImproperlyConfigured):
            nodes = plan_cluster(
                options["dir"].absolute(),
                nodes=options["nodes"],
                port=options["port"],
                raft_port=options["raft_port"],
                aliases=aliases,
                follows={alias: followed_by(alias) for alias in aliases},
            )
            require_free_ports(nodes)
            self._nodes = {node.name: node for node in nodes}
            self._configs = {node.name: _configs(node) for node in nodes}
        self._members = {
            config.address: name for name, configs in self._configs.items() for config in configs.values()
        }
        supervisor = Supervisor(
            [self._program(node, "runserver", "--noreload", f"{LOOPBACK}:{node.port}") for node in nodes],
            probe=self._probe,
            show=self._show,
            announce=self._announce,
            restart=not options["no_restart"],
            afterwards=self._afterwards(nodes[0], aliases if options["migrate"] else [], options["run"]),
            done=f"ready: {' '.join(node.url for node in nodes)}",
        )
        watch = None if options["noreload"] else FileWatch(lambda path: self._changed(path, supervisor))
        with announced([node.settings for node in nodes]) as reachable:
            self._print_addresses(nodes, reachable=reachable)
            status = self._supervise(supervisor, watch)
        if status:
            sys.exit(status)

    def _supervise(self, supervisor: Supervisor, watch: FileWatch | None) -> int:
        with ExitStack() as stack:
            stack.callback(self._announce, "stopped")
            for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
                stack.callback(signal.signal, number, signal.signal(number, lambda *_: supervisor.stop()))
            if watch is not None:
                stack.enter_context(closing(watch)).start()
            return supervisor.run()

    def _program(self, node: PlannedNode, *arguments: str) -> Program:
        environment = {environment_variable(alias): json.dumps(_settings_of(node, alias)) for alias in node.settings}
        if node.number > 1:
            environment["DJANGO_RUNSERVER_HIDE_WARNING"] = "true"  # once is enough
        colour = ("--force-color",) if self._colour else ("--no-color",)
        # The option precedes a subcommand such as a verb of `raft`, which would reject it.
        return Program(node.name, (*_manage(), *arguments[:1], *colour, *arguments[1:]), environment)

    def _afterwards(self, node: PlannedNode, aliases: list[str], commands: list[str]) -> list[Program]:
        # With the node's environment, these commands attach to the running node.
        lines = [["migrate", "--database", alias] for alias in aliases if holds_models(alias)]
        lines += [shlex.split(command) for command in commands]
        programs = [self._program(node, *line) for line in lines]
        return [dataclasses.replace(program, name=line[0]) for program, line in zip(programs, lines, strict=True)]

    def _probe(self, name: str) -> Report | None:
        asked = monotonic()
        statuses = []
        for config in self._configs[name].values():
            try:
                if (status := hosted_status(config)) is None:
                    return None
            except (OperationalError, OSError):
                return None
            statuses.append(status)
        leaders = [self._members.get(each["leader"] or "") for each in statuses]
        # With several aliases the first one's leader is announced; the indexes only have to be comparable.
        return Report(
            asked=asked,
            leader=leaders[0] if all(leaders) else None,
            term=statuses[0]["term"],
            commit_index=sum(each["commit_index"] for each in statuses),
            applied_index=sum(each["applied_index"] for each in statuses),
            serving=_listens(self._nodes[name].port),
        )

    def _changed(self, path: Path, supervisor: Supervisor) -> None:
        self._announce(f"{shown(path)} changed")
        supervisor.roll()

    def _print_addresses(self, nodes: tuple[PlannedNode, ...], *, reachable: bool) -> None:
        rows = [("node", "pages", "raft", "data")]
        rows += [(node.name, node.url, " ".join(node.addresses.values()), shown(node.folder)) for node in nodes]
        for number, line in enumerate(table(rows)):
            colour = COLOURS[(number - 1) % len(COLOURS)] if number else None
            self.stdout.write(self._coloured(line, colour))
        self.stdout.write(
            f"Commands in another terminal use node1, or the node that {VARIABLE} names."
            if reachable
            else "Commands in another terminal do not use this cluster: another one runs, or NAME cannot be written."
        )
        self.stdout.write("Quit with Ctrl-C.\n")
        self.stdout.flush()

    def _show(self, name: str, line: str) -> None:
        node = self._nodes.get(name)
        colour = COLOURS[(node.number - 1) % len(COLOURS)] if node else None
        self.stdout.write(f"{self._coloured(f'{name:<7}', colour)} | {line}")
        self.stdout.flush()

    def _announce(self, text: str) -> None:
        self.stdout.write(f"{self._coloured('cluster', None, bold=True)} | {text}")
        self.stdout.flush()

    def _coloured(self, text: str, colour: str | None, *, bold: bool = False) -> str:
        if not self._colour or (colour is None and not bold):
            return text
        return colorize(text, opts=("bold",) if bold else (), **({"fg": colour} if colour else {}))


def _settings_of(node: PlannedNode, alias: str) -> dict[str, Any]:
    """Return the node's environment variable: this process's own, merged with the node's address and paths."""
    settings: dict[str, Any] = dict(read_environment(alias))
    merge(settings, node.settings[alias])
    return settings


def _configs(node: PlannedNode) -> dict[str, NodeConfig]:
    databases = {alias: copy.deepcopy(connections.settings[alias]) for alias in node.settings}
    for alias, settings in databases.items():
        merge(settings, _settings_of(node, alias))
        settings[MERGED] = True
    return {
        alias: dataclasses.replace(configure(alias, settings, databases).node, timeout=PROBE_TIMEOUT_SECONDS)
        for alias, settings in databases.items()
    }


def _manage() -> list[str]:
    """Return how this command was started, up to its own name: ``manage.py`` or ``-m django``."""
    arguments = [str(argument) for argument in get_child_arguments()[1:]]
    own = arguments.index("runcluster")
    return [argument for argument in arguments[:own] if not argument.startswith(("-W", "-X"))]


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        probe.settimeout(PROBE_TIMEOUT_SECONDS)
        return probe.connect_ex((LOOPBACK, port)) == 0
