"""``manage.py raft serve`` runs a machine's nodes, web server, workers and backups."""

from __future__ import annotations

import json
import math
import os
import re
import shutil
import signal
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import asdict
from datetime import UTC, datetime
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from types import FrameType
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.management.base import CommandError
from django.utils.autoreload import get_child_arguments
from django.utils.module_loading import import_string

from ...backend.configuration.environment import FINGERPRINT, environment_variable, merge, read_environment
from ...backend.configuration.setups import with_setups
from ...backend.nodes import aliases
from ...core.common.clock import monotonic
from ..arguments import Verbs, add_format, add_settings
from ..backup import nightly
from ..backup.backups import at_least_one
from ..context import Context, configuration_of
from ..processes.child import Service
from ..serve.control import ControlFile, pause_running, reload_running, running_state
from ..serve.fingerprint import differences, fingerprint
from ..serve.hosting import POLL_SECONDS, Hosting
from ..serve.served import GRACE_SECONDS, RESTART, WEB, Backup, Outcome, ReleaseCheck, Services

MOST_WORKERS = 256
RELOAD_TIMEOUT_SECONDS = 3600.0
"""Seconds. The running process has shorter deadlines of its own."""
APPLICATION = re.compile(r"([^\W\d][\w.]*):([^\W\d]\w*)(?:\(.*)?|([^\W\d][\w.]*\.[wa]sgi)")
"""How gunicorn, uvicorn, daphne and others name an application: ``shop.asgi:application``, or ``shop.wsgi``."""
UWSGI_DEFAULTS = {"UWSGI_HOOK_MASTER_START": f"unix_signal:{signal.SIGTERM:d} gracefully_kill_them_all"}
"""Makes uWSGI finish its requests and end at SIGTERM, at which it would otherwise cut them off and reload."""
UWSGI_MODULES = frozenset({"uwsgi", "uwsgidecorators"})
"""The modules that can be imported only within uWSGI."""
STOPS = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
STRAY = ("USR2", "ALRM", "VTALRM", "PROF", "IO", "PWR", "STKFLT", "XCPU", "TTIN", "TTOU")
"""Signals that would end or freeze the nodes, like the real-time signals. Not every system has all of them."""


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "serve", help="run this machine: the nodes of all clusters, the web server, workers and nightly backups"
    )
    parser.add_argument("command", nargs="*", metavar="COMMAND", help="the web server and its arguments, after --")
    parser.add_argument(
        "--workers", type=int, default=0, metavar="N", help="how many raft worker processes to run; default: 0"
    )
    parser.add_argument(
        "--grace",
        type=float,
        default=GRACE_SECONDS,
        metavar="SECONDS",
        help=f"how long a child may take to end after SIGTERM; default: {GRACE_SECONDS:g}",
    )
    parser.add_argument(
        "--backup-at",
        type=lambda text: None if text == "never" else nightly.time_of_day(text),
        default="03:00",
        metavar="HH:MM",
        help="when to back up the clusters that have an archive, in TIME_ZONE, or never; default: %(default)s",
    )
    parser.add_argument(
        "--keep",
        type=at_least_one,
        default=nightly.KEEP,
        metavar="N",
        help="how many nightly backups to keep; default: %(default)s",
    )
    request = parser.add_mutually_exclusive_group()
    request.add_argument(
        "--pause", action="store_true", help="make the running raft serve stop its children until the next reload"
    )
    request.add_argument(
        "--reload",
        action="store_true",
        help="make the running raft serve restart its children with the new code, and fail unless they stay up",
    )
    add_format(parser)
    add_settings(parser)


def run(context: Context) -> None:
    """Serve until SIGTERM or SIGINT, and reload on SIGHUP."""
    if not aliases():
        raise CommandError(with_setups('no database in DATABASES has the ENGINE "django_raftsqlite"'))
    if FINGERPRINT in os.environ:
        _check_new_code(context, json.loads(os.environ[FINGERPRINT]))
    elif context.options["reload"]:
        _reload(context)
    elif context.options["pause"]:
        pause_running(configuration_of(aliases()[0]).node, RELOAD_TIMEOUT_SECONDS)
        context.inform("the children have ended; raft serve --reload starts them again")
    else:
        _serve(context)


def _reload(context: Context) -> None:
    config = configuration_of(aliases()[0]).node
    unchanged = "the service stays paused" if running_state(config).get("paused") else "the old code keeps running"
    outcome = reload_running(config, RELOAD_TIMEOUT_SECONDS)
    if context.options["format"] == "json":
        context.write(json.dumps(asdict(outcome)))
    elif outcome.problem is None:
        context.inform("the children were restarted with the new code")
    if outcome.problem is not None:
        result = "the old children were stopped, but" if outcome.replaced else f"{unchanged}, because"
        raise CommandError("\n    ".join([f"{result} {outcome.problem}", *outcome.lines]))


def _check_new_code(context: Context, running: Mapping[str, str]) -> None:
    if changed := differences(running, fingerprint()):
        raise CommandError(f"changed since the nodes were started: {', '.join(changed)}", returncode=RESTART)
    context.command.check()
    command = context.options["command"]
    for application in filter(None, (settings.WSGI_APPLICATION, getattr(settings, "ASGI_APPLICATION", None))):
        with _as_far_as_possible(command):
            import_string(application)
    with _as_far_as_possible(command):
        _import_applications(command)
    _require_program(command, _environment(context.options))


@contextmanager
def _as_far_as_possible(command: Sequence[str]) -> Iterator[None]:
    """End the block quietly where the code imports a module that the web server of ``command`` will bring."""
    try:
        yield
    except ModuleNotFoundError as error:
        runs_uwsgi = any("uwsgi" in Path(word).name for word in " ".join(command).split())
        if not (runs_uwsgi and error.name in UWSGI_MODULES):
            raise


def _import_applications(command: Sequence[str]) -> None:
    """Import the applications that the web server's command names, if their packages are on this process's path."""
    for found in filter(None, map(APPLICATION.fullmatch, " ".join(command).split())):
        name = found[1] or found[3]
        if find_spec(name.partition(".")[0]) is not None:
            getattr(import_module(name), found[2] or "application")


class _Signals:
    """Counts the signals. Process 1 gets only those for which it has a handler."""

    def __init__(self) -> None:
        self.stops: list[int] = []
        self.services: Services | None = None
        stray = [getattr(signal, f"SIG{name}") for name in STRAY if hasattr(signal, f"SIG{name}")]
        stray += [number for number in signal.valid_signals() if number >= getattr(signal, "SIGRTMIN", math.inf)]
        # They get a handler, because the children would inherit SIG_IGN.
        unhandled = [number for number in stray if signal.getsignal(number) == signal.SIG_DFL]
        for number in (*STOPS, signal.SIGHUP, signal.SIGUSR1, signal.SIGCHLD, *unhandled):
            signal.signal(number, self._on_signal)

    def _on_signal(self, number: int, _frame: FrameType | None) -> None:
        if number in STOPS:
            self.stops.append(number)
        if self.services is None:
            return
        if number == signal.SIGHUP:
            self.services.reload()
        elif number == signal.SIGUSR1:
            self.services.reopen_logs()
        else:
            self.services.wake()

    def hurry(self) -> bool:
        """Return whether Ctrl-C was pressed a second time."""
        return signal.SIGINT in self.stops[1:]


def _serve(context: Context) -> None:
    signals = _Signals()
    environment = _environment(context.options)
    lasting = _lasting(context.options, environment)
    command = context.options["command"]
    arguments = (*_raft(), "serve", *(("--", *command) if command else ()))
    check = Service("check", arguments, {**environment, FINGERPRINT: json.dumps(fingerprint())})
    announce = partial(_announce, context)
    if apps.is_installed("django_tasks_db") and not context.options["workers"]:
        announce("this machine runs no tasks: for a worker, write --workers 1 before the --")
    with Hosting(aliases(), announce) as hosting, ExitStack() as stack:
        hosting.check()
        control = stack.enter_context(closing(ControlFile(configuration_of(aliases()[0]).node)))
        services = signals.services = Services(
            lasting,
            check=check,
            backup=_backup(context.options, environment),
            grace=context.options["grace"],
            announce=announce,
            reloaded=partial(_report_reload, context, control),
            obstacle=ReleaseCheck().obstacle,
        )
        try:
            services.start_or_stop()
            context.notify(f"READY=1\nSTATUS={hosting.summary}")
            due = monotonic() + POLL_SECONDS
            while not signals.stops:
                services.step(max(due - monotonic(), 0.0))
                if not services.reloading and control.take_pause_request():
                    services.pause()
                control.note_children(services.failing, paused=services.paused)
                if monotonic() >= due:
                    hosting.check()
                    services.start_or_stop()
                    due = monotonic() + POLL_SECONDS
        finally:
            context.notify("STOPPING=1")
            services.close(signals.hurry)
    announce(f"stopped hosting {', '.join(hosting.addresses)}")


def _announce(context: Context, text: str) -> None:
    """Print a line. Trouble with the log must not end the nodes."""
    with suppress(OSError):
        try:
            context.write(text)
        except BrokenPipeError:  # the reader is gone for good, and new children would inherit the pipe
            with Path(os.devnull).open("wb") as nowhere:
                os.dup2(nowhere.fileno(), 1)


def _report_reload(context: Context, control: ControlFile, outcome: Outcome) -> None:
    text = "reloaded" if outcome.problem is None else f"not reloaded, because {outcome.problem}"
    _announce(context, text)
    context.notify(f"STATUS={text}")
    control.note_reload(outcome)


def _environment(options: Mapping[str, Any]) -> dict[str, str]:
    """Return the children's environment, in which they never host and find the programs of this virtualenv."""
    environment = {"PYTHONUNBUFFERED": "1", **UWSGI_DEFAULTS, **os.environ}
    environment.pop("NOTIFY_SOCKET", None)
    environment["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ.get('PATH', os.defpath)}"
    if options.get("pythonpath"):
        environment["PYTHONPATH"] = os.pathsep.join(filter(None, [options["pythonpath"], os.getenv("PYTHONPATH")]))
    for alias in aliases():
        database = dict(read_environment(alias))
        merge(database, {"OPTIONS": {"host": False}})
        environment[environment_variable(alias)] = json.dumps(database)
    return environment


def _lasting(options: Mapping[str, Any], environment: Mapping[str, str]) -> list[Service]:
    command = options["command"]
    workers = options["workers"]
    if not 0 <= workers <= MOST_WORKERS:
        raise CommandError(f"--workers must be from 0 to {MOST_WORKERS}")
    if not 0 < options["grace"] < math.inf:
        raise CommandError("--grace must be a number of seconds above 0")
    if not command and not workers:
        raise CommandError(
            "write the web server's command after --, such as: manage.py raft serve -- gunicorn shop.wsgi. "
            "To host the nodes alone, use manage.py raft node."
        )
    _require_program(command, environment)
    if workers and not apps.is_installed("django_tasks_db"):
        raise CommandError('--workers needs django-tasks-db: install it, and add "django_tasks_db" to INSTALLED_APPS')
    web = [Service(WEB, tuple(command), environment)] if command else []
    return web + [Service(f"worker {number + 1}", (*_raft(), "worker"), environment) for number in range(workers)]


def _require_program(command: Sequence[str], environment: Mapping[str, str]) -> None:
    if command and shutil.which(command[0], path=environment["PATH"]) is None:
        hint = "write the command without quotes" if " " in command[0] else "install it, or write its path"
        raise CommandError(f"there is no program {command[0]!r} that this user may run: {hint}")


def _backup(options: Mapping[str, Any], environment: Mapping[str, str]) -> Backup | None:
    at = options["backup_at"]
    if at is None or not nightly.archived_aliases():
        return None
    arguments = (*_raft(), "backup", "--nightly", f"{at:%H:%M}", "--keep", str(options["keep"]), "--drill")

    def next_due() -> float:
        return nightly.period(at, datetime.now(UTC))[1].timestamp()

    return Backup(Service("backup", arguments, environment), next_due)


def _raft() -> list[str]:
    """Return the command line that started this process, up to the word ``raft``."""
    arguments = [str(argument) for argument in get_child_arguments()]
    if "raft" not in arguments:  # call_command() in a script
        return [sys.executable, "-m", "django", "raft"]
    return arguments[: arguments.index("raft") + 1]
