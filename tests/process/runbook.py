"""A harness that runs the commands of docs/runbook.md on simulated machines, and records the effect on writes."""

from __future__ import annotations

import re
import shlex
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from tests.support.printing import Printing
from tests.support.sites import Output, Site

from .cluster import ROOT, TESTPROJECT, inspect_file, node_environment, wait_until

SETTINGS = "tests.process.runbook_settings"
TIMEOUT_SECONDS = 90.0
VOTING = {"leader", "follower", "candidate"}
SERVICES = ("shop-node", "shop-web")
"""The processes that stand in for the service `shop`: the node, and a child that writes."""
ANSWERED = {("raft", "restore")}  # commands that prompt for the database's name unless --yes is given


class Line(NamedTuple):
    """A line of a code block: the command, and the note after ``#``."""

    words: tuple[str, ...]
    note: str


class Runbook:
    """The page's code blocks by section. Lines that were never taken are tracked, so that the test omits none."""

    def __init__(self, page: str) -> None:
        self.sections: dict[str, list[list[Line]]] = {}
        self._left: set[tuple[str, Line]] = set()
        for heading, text in re.findall(r"^## (.*?)\n(.*?)(?=^## |\Z)", page, re.MULTILINE | re.DOTALL):
            fenced = re.findall(r"^```(\w*)\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
            blocks = [block for language, block in fenced if not language]
            self.sections[heading] = [[_line(each) for each in block.splitlines()] for block in blocks]
            self._left |= {(heading, line) for block in self.sections[heading] for line in block}

    def take(self, section: str, number: int = 0) -> list[Line]:
        """Return the lines of a section's block, and mark the lines as taken."""
        lines = self.sections[section][number]
        self._left -= {(section, line) for line in lines}
        return lines

    @property
    def left(self) -> set[tuple[str, str]]:
        """The (section, command) pairs that have not been taken."""
        return {(section, shlex.join(line.words)) for section, line in self._left}


def _line(text: str) -> Line:
    command, _, note = text.partition(" #")
    return Line(tuple(shlex.split(command)), note.strip())


def next_version(folder: Path) -> Path:
    """Copy this package into ``folder`` as the next version, with a higher version number and one more protocol."""
    package = folder / "django_raftsqlite"
    shutil.copytree(ROOT / "django_raftsqlite", package, ignore=shutil.ignore_patterns("__pycache__"))
    _edit(package / "core" / "version.py", r'^__version__ = ".*"$', '__version__ = "99.0.0"')
    protocol = package / "core" / "common" / "protocols.py"
    _edit(protocol, r"^NEWEST = (\d+)$", lambda found: f"NEWEST = {int(found[1]) + 1}")
    told = folder / "django_raftsqlite-99.0.0.dist-info"
    told.mkdir()
    (told / "METADATA").write_text("Metadata-Version: 2.1\nName: django-raftsqlite\nVersion: 99.0.0\n")
    return folder


def next_code(folder: Path) -> Path:
    """Copy the application into ``folder`` as the next release, with a migration that adds one column."""
    ledger = folder / "ledger"
    shutil.copytree(TESTPROJECT / "ledger", ledger, ignore=shutil.ignore_patterns("__pycache__"))
    field = "models.CharField(max_length=40, null=True)"
    _edit(ledger / "models.py", r"^    created = .*$", rf"\g<0>\n    origin = {field}")
    newest = max(path.stem for path in (ledger / "migrations").glob("0*.py"))
    (ledger / "migrations" / "9999_origin.py").write_text(
        "from django.db import migrations, models\n\n\n"
        "class Migration(migrations.Migration):\n"
        f'    dependencies = [("ledger", "{newest}")]\n'
        f'    operations = [migrations.AddField("event", "origin", {field})]\n'
    )
    return folder


def _edit(path: Path, pattern: str, replacement: str | Callable[[re.Match[str]], str]) -> None:
    text, count = re.subn(pattern, replacement, path.read_text(), flags=re.MULTILINE)
    assert count == 1, (path, pattern)
    path.write_text(text)


class Machine(Site):
    """A machine with settings and two services, which import a version of the package from the folders ``code``.

    The service ``shop-web`` is a :mod:`~tests.process.pen`, which attaches to ``shop-node``.
    """

    def __init__(self, folder: Path, index: int, address: str, options: Mapping[str, Any], code: list[Path]) -> None:
        super().__init__(folder / f"machine{index}", SETTINGS)
        self.index = index
        self.address = address
        self.file = self.folder / "db.sqlite3"
        self.options: dict[str, Any] = {"node": address, "timeout": 20, **options}
        self.code = code
        self.running: dict[str, Printing] = {}
        self._backups = folder / "backups"
        self._records: list[Path] = []

    def __repr__(self) -> str:
        return f"<machine {self.index} {self.address}>"

    def up(self) -> None:
        """Start both services, as ``systemctl start`` does."""
        for service in SERVICES:
            self.start_service(service)

    def down(self) -> None:
        """Stop both services, as ``systemctl stop`` does."""
        for service in reversed(SERVICES):
            self.stop_service(service)

    def reload(self) -> None:
        """Restart only the web service, as ``systemctl reload`` does."""
        self.stop_service("shop-web")
        self.start_service("shop-web")

    def start_service(self, service: str) -> None:
        """Start the process of one service."""
        assert service not in self.running, f"{self}: {service} runs"
        words, options = ["django", "raft", "node"], self.options
        if service == "shop-web":
            self._records.append(self.folder / f"record{len(self._records)}")
            self._records[-1].touch()
            words = ["tests.process.pen", f"{self.index}.{len(self._records)}", str(self._records[-1])]
            options = {**options, "host": False}
        self.running[service] = self.start_python("-m", *words, **self._variables(options))

    def stop_service(self, service: str) -> None:
        """Stop one service with SIGTERM, if running, and assert a clean exit."""
        started = self.running.pop(service, None)
        if started is not None:
            started.signal(signal.SIGTERM)
            started.finish()

    def kill(self) -> None:
        """Kill both services with SIGKILL, as if the machine had failed."""
        for started in self.running.values():
            started.signal(signal.SIGKILL)
        self.running.clear()
        self.close()

    def run(self, *words: str, status: int | None = 0, **variables: str) -> Output:
        """Run a command with the machine's present code and options."""
        return super().run(*words, status=status, **self._variables(self.options) | variables)

    def written(self) -> list[Written]:
        """Return the writes that the machine's successive web servers attempted, in order."""
        return [write for record in self._records for write in _read(record)]

    def _variables(self, options: Mapping[str, Any]) -> dict[str, str]:
        extra = {"PYTHONPATH": ":".join(map(str, self.code)), "DJANGO_SETTINGS_MODULE": SETTINGS}
        database = {"NAME": str(self.file), "OPTIONS": dict(options)}
        return node_environment(database, {**extra, "TESTPROJECT_BACKUPS": str(self._backups)})


@dataclass
class Written:
    """A write, with the monotonic times in seconds of the start and of the acknowledgement (None if none came)."""

    text: str
    began: float
    ended: float | None = None


def _read(record: Path) -> list[Written]:
    writes: list[Written] = []
    for line in record.read_text().split("\n")[:-1]:
        kind, seconds, text = line.split(" ", 2)
        if kind == "?":
            writes.append(Written(text, float(seconds)))
        else:
            assert writes[-1].text == text
            writes[-1].ended = float(seconds)
    return writes


@dataclass
class Step:
    """The execution of one section of the runbook, with the start and end times."""

    name: str
    began: float
    ended: float = 0.0


@dataclass
class Crew:
    """The operator who carries out the runbook's commands on the machines.

    ``present`` are the folders of the current package and application, ``upgraded`` has the next version of the
    package, and ``deployed`` also the next release of the application. ``stands_for`` maps the addresses, hosts
    and folders on the page to the ones used in the test.
    """

    book: Runbook
    folder: Path
    present: list[Path]
    upgraded: list[Path]
    deployed: list[Path]
    machines: list[Machine] = field(default_factory=list)
    stands_for: dict[str, str] = field(default_factory=dict)
    steps: list[Step] = field(default_factory=list)

    def machine(self, address: str, **options: Any) -> Machine:
        """Add and return a machine that runs the newest version found on any other machine."""
        versions = [self.present, self.upgraded, self.deployed]
        code = max((each.code for each in self.machines), key=versions.index, default=self.present)
        self.machines.append(Machine(self.folder, len(self.machines), address, options, code))
        return self.machines[-1]

    @property
    def desk(self) -> Machine:
        """A machine outside the cluster, on which certificates are created."""
        if self._desk is None:
            self._desk = Machine(self.folder, -1, "127.0.0.1:1", {}, self.present)
        return self._desk

    _desk: Machine | None = None

    def begin(self, name: str) -> None:
        """Record the end of the previous section and the start of the section ``name``."""
        self.end()
        self.steps.append(Step(name, time.monotonic()))

    def end(self) -> None:
        """Record the end of the current section, if there is one."""
        if self.steps and not self.steps[-1].ended:
            self.steps[-1].ended = time.monotonic()

    def do(self, lines: Sequence[Line], here: Machine, *, expected: int | None = 0, **places: Machine) -> None:
        """Run each line on ``here``, or on the machine named in the line's note.

        A keyword such as ``on_the_new_machine=machine`` maps a note's words to a machine. ``expected`` is the
        required exit status of the commands, or None to accept any status.
        """
        for line in lines:
            at = next((machine for note, machine in places.items() if note.replace("_", " ") in line.note), here)
            self._do(line, at, 1 if "exit status 1" in line.note else expected)

    def _do(self, line: Line, at: Machine, expected: int | None) -> None:
        program, *words = line.words
        if "in the project" in line.note:  # the machines here have no generated files: see test_whole_stack
            return
        if program in {"shop-manage", "cp"}:
            words = [self._here(word, at) for word in words]
        match program:
            case "shop-manage" if words[:2] == ["raft", "status"] and "until" in line.note:
                probe = self._probe(line, at)
                wait_until(
                    f"{at}: {line.note}",
                    lambda: probe() and at.manage(*words, status=None).status == 0,
                    TIMEOUT_SECONDS,
                    every=0.2,
                )
            case "shop-manage" if expected == 0 and words[:2] in (["raft", "status"], ["raft", "verify"]):
                # The leader or another member may be briefly unreachable.
                wait_until(
                    f"{at}: {shlex.join(words)}",
                    lambda: at.manage(*words, status=None).status == 0,
                    TIMEOUT_SECONDS,
                    every=0.2,
                )
            case "shop-manage":
                answers = ["--yes"] if tuple(words[:2]) in ANSWERED and "--into" not in words else []
                at.manage(*words, *answers, status=expected)
            case "systemctl":
                assert words[-1] == "shop", line
                {"start": at.up, "stop": at.down, "disable": at.down}[words[0]]()
            case "cp":
                subprocess.run([program, *words], check=True)
            case "mkdir":
                subprocess.run(["sh", "-c", " ".join(line.words)], cwd=at.folder, check=True)
            case _:
                raise AssertionError(f"nobody here knows {shlex.join(line.words)}")

    def _here(self, word: str, at: Machine) -> str:
        """Translate an address, host or path from the page into the one used in the test."""
        word = word.replace("/var/lib/shop", str(at.folder))
        for written in sorted(self.stands_for, key=len, reverse=True):
            if word == written or word.startswith(f"{written}/"):
                return self.stands_for[written] + word.removeprefix(written)
        assert not re.match(r"10\.0\.|/srv/", word), f"what does {word} stand for?"
        return word

    def _probe(self, line: Line, at: Machine) -> Callable[[], bool]:
        """Return a function that checks the status against the "until" condition in the line's note."""
        until = line.note.partition("until ")[2]
        sought = 0

        def lag_0() -> bool:
            nonlocal sought
            status = at.status()
            if not _sound(status):
                return False
            assert status is not None
            sought = sought or status["commit_index"]
            return bool(status["applied_index"] >= sought)

        def voter(written: str) -> bool:
            address = self.stands_for[written]
            members = (at.status() or {}).get("members", ())
            return any(each["address"] == address and each["role"] in VOTING for each in members)

        def three() -> bool:
            status = at.status()
            return _sound(status) and status is not None and len(status["members"]) == 3

        if until.startswith("lag 0"):
            return lag_0
        if until.startswith("there are three members and a leader"):
            return three
        if found := re.match(r"(\S+) is a voter", until):
            written = next(key for key in self.stands_for if key.partition(":")[0] == found[1] and ":" in key)
            return lambda: voter(written)
        raise AssertionError(f"nobody here knows when {until!r} is so")


def _sound(status: Mapping[str, Any] | None) -> bool:
    """Return whether the status shows a leader, and every member as a reachable voter."""
    if status is None or not status["leader"] or not status["leader_reachable"]:
        return False
    return all(each["reachable"] and each["role"] in VOTING for each in status["members"])


class Pause(NamedTuple):
    """The effect of one step on writes. All times are in seconds.

    ``seconds`` is the step's duration, ``writes`` the number of acknowledged writes, ``pause`` the longest time
    without an acknowledgement in the whole cluster, and ``slowest`` the longest duration of an acknowledged write.
    """

    name: str
    seconds: float
    writes: int
    pause: float
    slowest: float


def pauses(steps: Sequence[Step], machines: Sequence[Machine]) -> list[Pause]:
    """Return how long writes had to wait during each step."""
    writes = [write for machine in machines for write in machine.written()]
    acknowledged = sorted((write.ended, write.began) for write in writes if write.ended is not None)
    told = []
    for step in steps:
        within = [(ended, began) for ended, began in acknowledged if step.began <= ended <= step.ended]
        before = [step.began] if acknowledged[0][0] < step.began else []
        moments = [*before, *(ended for ended, _ in within), step.ended]
        pause = max((later - former for former, later in pairwise(moments)), default=0.0)
        slowest = max((ended - began for ended, began in within), default=0.0)
        told.append(Pause(step.name, step.ended - step.began, len(within), pause, slowest))
    return told


def rows_in(path: Path) -> list[str]:
    """Assert that a database file is intact, and return the texts that the web servers wrote to the file."""
    dump, sound = inspect_file(path)
    assert sound == "ok", (path, sound)
    return re.findall(r"^INSERT INTO \S*ledger_event\S* VALUES\(\d+,'([\d. ]+)'", dump, re.MULTILINE)


def shutdown(machines: Sequence[Machine]) -> None:
    """Kill the processes of all machines."""
    for machine in machines:
        machine.kill()
