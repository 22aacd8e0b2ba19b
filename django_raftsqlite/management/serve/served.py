"""The children of ``raft serve``: the web server, the workers, the check before a reload, and the nightly backup."""

from __future__ import annotations

import math
import signal
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from django.db import OperationalError

from ...backend.nodes import aliases
from ...core.common.clock import monotonic
from ...core.node.telemetry.releases import installed_release, is_outdated
from ...status import has_leader, node_status
from ..processes.child import Child, Service, ServiceChild, describe_exit
from ..processes.children import Children
from ..processes.process_group import stop_listening

GRACE_SECONDS = 60.0
"""Seconds in which a child has to end, by default."""
NODE_STOP_SECONDS = 30.0
"""The seconds that the nodes may need to stop, after the children have ended."""
CHECK_TIMEOUT_SECONDS = 120.0
"""Seconds in which the new code has to load."""
RESTART = 4
"""The check's exit status if the new code cannot share the running nodes."""
PAUSED = "raft serve was paused: finish the deploy, or reload the service"
WEB = "web"
"""The name of the web server among the children."""
STAY_UP_SECONDS = 2.0
MAX_LOAD_SECONDS = 20.0
"""A reload succeeds when each new child has run for STAY_UP_SECONDS, plus up to MAX_LOAD_SECONDS to load."""
OVERLAP_SECONDS = 1.0
"""Seconds after which the new web server starts even if the old one has not ended."""
RELOAD_POLL_SECONDS = 0.1
DYING = 3
RECOVERED_SECONDS = 60.0
"""A child keeps dying if it has died DYING times without ever running for RECOVERED_SECONDS."""
FIRST_ATTEMPT_SECONDS = 10.0
MAX_RETRY_SECONDS = 3600.0
"""The pause after a failed backup doubles from FIRST_ATTEMPT_SECONDS up to this limit."""

STARTING = "the node has not heard from its cluster yet"
START_SECONDS = 10.0
"""The time after which a machine that hears no other member starts its children anyway, so that it serves reads."""


@dataclass(frozen=True, slots=True)
class Backup:
    """The program that takes the backup if it is due. ``next_due()`` is the Unix time at which the next one is."""

    program: Service
    next_due: Callable[[], float]


@dataclass(frozen=True, slots=True)
class Outcome:
    """The result of a reload. ``began`` is a Unix time, and ``problem`` is None after a success.

    ``lines`` are the last ones of the child that failed. ``replaced`` means that the old children were stopped, and
    ``needs_restart`` that the new code cannot share the running nodes.
    """

    began: float
    problem: str | None = None
    lines: Sequence[str] = ()
    replaced: bool = False
    needs_restart: bool = False


@dataclass(slots=True)
class _Reload:
    """A reload in progress. ``began`` is a Unix time, and the other times are monotonic.

    - ``stopped`` is when the old children were asked to stop, or None while the new code is checked.
    - ``stay_up`` is the seconds for which each new child must run.
    - ``old_web_seen`` is the last time at which the old web server was still ending beside the new one.
    - ``port_tried`` says that taking the port from the old web server was attempted.
    """

    began: float
    stopped: float | None = None
    stay_up: float = STAY_UP_SECONDS
    old_web_seen: float = -math.inf
    port_tried: bool = False


class ReleaseCheck:
    """Keeps a machine that has missed a deploy from serving its old code. Belongs to one thread."""

    def __init__(self) -> None:
        self._wait_until = monotonic() + START_SECONDS
        self._outdated = False

    def obstacle(self) -> str | None:
        """Return why the children must not run now, or None if they may."""
        if (release := installed_release()) is None:
            return None
        with suppress(OperationalError):  # Hosting deals with a node that does not answer
            status = node_status(aliases()[0])
            heard = has_leader(status) and all(m["heard"] is not None for m in status["members"] if m["reachable"])
            self._outdated = is_outdated(release, status) or (self._outdated and not heard)
            if heard and status["ready"]:
                self._wait_until = 0.0
        if self._outdated:
            return "this machine has missed a deploy: run deploy.sh"
        return STARTING if monotonic() < self._wait_until else None


class Services:
    """Keeps ``lasting`` running, and replaces those children after a reload if ``check`` succeeds.

    A child that was asked to stop is killed after ``grace`` seconds. ``reloaded`` is called when a reload has ended.
    No children run after :meth:`pause`, or while ``obstacle()`` gives a reason. The main thread owns everything, and
    its signal handlers may call :meth:`reload`, :meth:`reopen_logs` and :meth:`wake`.
    """

    def __init__(
        self,
        lasting: Sequence[Service],
        *,
        check: Service,
        backup: Backup | None,
        grace: float,
        announce: Callable[[str], None],
        reloaded: Callable[[Outcome], None],
        obstacle: Callable[[], str | None],
    ) -> None:
        self._obstacle = obstacle
        self._paused = False
        self._why_stopped: str | None = "they have not been started"
        self._lasting = lasting
        self._check = check
        self._backup = backup
        self._grace = grace
        self._announce = announce
        self._reloaded = reloaded
        self._children = Children(lambda _name, _line: None, announce)
        self._deadlines: dict[Child, float] = {}
        self._deaths: dict[str, tuple[int, str]] = {}
        self._reload_asked = self._reopen_asked = False
        self._reload: _Reload | None = None
        self._backup_due = self._backup_after = time.time() + FIRST_ATTEMPT_SECONDS
        self._backup_pause = FIRST_ATTEMPT_SECONDS

    @property
    def failing(self) -> dict[str, str]:
        """How each child that keeps dying ended the last time, by the child's name."""
        dying = {name: how for name, (count, how) in self._deaths.items() if count >= DYING}
        return dying | self._children.unstartable

    @property
    def paused(self) -> bool:
        """Whether all children have ended after :meth:`pause`."""
        return self._paused and self._children.none_left and not self._children.leaving

    @property
    def reloading(self) -> bool:
        """Whether a reload is in progress, or was asked for."""
        return self._reload_asked or self._reload is not None

    def start_or_stop(self) -> None:
        """Start or stop the children, if the reason against running them has changed."""
        if self._reload is None and (why := PAUSED if self._paused else self._obstacle()) != self._why_stopped:
            self._replace_children(why)

    def pause(self) -> None:
        """Stop the children until the next reload. No reload may be in progress."""
        self._paused = True
        self.start_or_stop()

    def _replace_children(self, why_stopped: str | None) -> None:
        """Ask the lasting children to stop. New ones follow, unless ``why_stopped`` gives a reason."""
        self._why_stopped = why_stopped
        self._deaths.clear()
        self._children.cancel_restarts()
        for child in self._children.running.values():
            if why_stopped or child.program in self._lasting:
                child.interrupt()
                self._deadlines.setdefault(child, monotonic() + self._grace)
        if why_stopped:
            self._announce(f"not serving, because {why_stopped}")
            return
        for service in self._lasting:
            if service.name not in self._children.running:
                self._children.start_afresh(service)

    def reload(self) -> None:
        """Ask for a reload. During a reload, another one follows it."""
        self._reload_asked = True
        self.wake()

    def reopen_logs(self) -> None:
        """Ask gunicorn to reopen its log files. No other child gets SIGUSR1, which would end it."""
        self._reopen_asked = True
        self.wake()

    def wake(self) -> None:
        """Make :meth:`step` return."""
        self._children.wake()

    def step(self, timeout: float) -> None:
        """Wait for up to ``timeout`` seconds, and do what is due."""
        for child, status in self._children.wait(
            timeout if self._reload is None and not self._deadlines else min(timeout, RELOAD_POLL_SECONDS)
        ):
            assert isinstance(child, ServiceChild)
            self._on_ended(child, status)
        self._kill_overdue()
        self._deaths = {
            name: deaths for name, deaths in self._deaths.items() if self._uptime(name) < RECOVERED_SECONDS
        }
        if self._reopen_asked:
            self._reopen_asked = False
            if isinstance(web := self._children.running.get(WEB), ServiceChild):
                web.signal_gunicorn(signal.SIGUSR1)
        self._advance_reload()
        if self._backup is not None and not self._why_stopped and time.time() >= self._backup_due:
            self._begin_backup(self._backup)

    def close(self, hurry: Callable[[], bool]) -> None:
        """Stop all children, and return when they have ended."""
        self._children.close(self._grace, hurry)

    def _uptime(self, name: str) -> float:
        child = self._children.running.get(name)
        return 0.0 if child is None else monotonic() - child.started

    def _on_ended(self, child: ServiceChild, status: int) -> None:
        self._deadlines.pop(child, None)
        if child.program is self._check:
            self._on_checked(child, status)
        elif self._backup is not None and child.program is self._backup.program:
            self._on_backup_ended(status)
        elif not child.stopping:
            self._on_death(child, status)
        elif not self._why_stopped and child.program.name not in self._children.running:
            self._children.start_afresh(child.program)

    def _kill_overdue(self) -> None:
        for child, deadline in list(self._deadlines.items()):
            if monotonic() > deadline:
                self._announce(f"{child.program.name} (pid {child.pid}) did not end in time, and is killed")
                child.kill()
                self._deadlines[child] = float("inf")

    def _on_death(self, child: ServiceChild, status: int) -> None:
        name = child.program.name
        reload = self._reload
        self._children.restart_later(child, status)
        if reload is not None and reload.stopped is not None:
            if name == WEB and child.started <= reload.old_web_seen:
                # The old server may have been in the new one's way, as with a pid file. So this death does not fail
                # the reload.
                return
            self._end_reload(f"{name} {describe_exit(status)} with the new code", child.last_lines)
        how = ": ".join([describe_exit(status), *child.last_lines[-1:]])
        self._deaths[name] = self._deaths.get(name, (0, ""))[0] + 1, how

    def _advance_reload(self) -> None:
        """Continue the reload that is in progress, and begin the one that was asked for when it can."""
        if self._reload is not None and self._reload.stopped is not None:
            self._hand_over_port(self._reload)
            self._watch_new_children(self._reload)
        if self._reload_asked and self._reload is None and self._why_stopped != STARTING:
            self._begin_reload()

    def _begin_reload(self) -> None:
        self._reload = _Reload(time.time())
        self._reload_asked = False
        try:
            self._children.start(self._check)
        except OSError as error:
            self._end_reload(f"the new code cannot be started ({error})")
        else:
            self._deadlines[self._children.running[self._check.name]] = monotonic() + CHECK_TIMEOUT_SECONDS

    def _on_checked(self, check: ServiceChild, status: int) -> None:
        assert self._reload is not None
        if status == RESTART:
            self._end_reload("the new code needs new nodes: restart the service", check.last_lines, restart=True)
        elif status != 0:
            self._end_reload(f"the new code does not load (its check {describe_exit(status)})", check.last_lines)
        else:
            self._reload.stopped = monotonic()
            # A child that is still loading the code may yet fail. So it must also outlast twice the time that the
            # check took to load the code.
            self._reload.stay_up = STAY_UP_SECONDS + min(2 * (monotonic() - check.started), MAX_LOAD_SECONDS)
            self._paused = False
            self._replace_children(self._obstacle())
            if self._why_stopped:
                self._end_reload(self._why_stopped)

    def _hand_over_port(self, reload: _Reload) -> None:
        """Start the new web server although the old one is still finishing its requests."""
        web = self._children.running.get(WEB)
        if isinstance(web, ServiceChild) and monotonic() >= web.signalled + OVERLAP_SECONDS and not reload.port_tried:
            reload.port_tried = True
            if stop_listening(web.pid):
                self._children.retire(web)
                self._children.start_afresh(web.program)
        if self._children.leaving:
            reload.old_web_seen = monotonic()

    def _watch_new_children(self, reload: _Reload) -> None:
        if self._deadlines:
            return
        if self._children.unstartable:
            self._end_reload("; ".join(f"{name} {why}" for name, why in self._children.unstartable.items()))
        elif all(self._uptime(service.name) >= reload.stay_up for service in self._lasting):
            self._end_reload(None)

    def _end_reload(self, problem: str | None, lines: Sequence[str] = (), *, restart: bool = False) -> None:
        assert self._reload is not None
        reload, self._reload = self._reload, None
        self._reloaded(
            Outcome(reload.began, problem, lines, replaced=reload.stopped is not None, needs_restart=restart)
        )

    def _begin_backup(self, backup: Backup) -> None:
        self._backup_due = float("inf")
        self._backup_after = backup.next_due()  # as of now: this attempt may last beyond that moment
        try:
            self._children.start(backup.program)
        except OSError as error:
            self._announce(f"{backup.program.name} cannot be started ({error})")
            self._on_backup_ended(1)

    def _on_backup_ended(self, status: int) -> None:
        if status == 0:
            self._backup_due = self._backup_after
            self._backup_pause = FIRST_ATTEMPT_SECONDS
        else:
            self._backup_due = min(time.time() + self._backup_pause, self._backup_after)
            self._backup_pause = min(2 * self._backup_pause, MAX_RETRY_SECONDS)
