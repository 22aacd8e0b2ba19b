"""The steps of a deploy on one machine, and the way back from each."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shlex
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from .commands import ERRORS, STAGE, Failure, execute, parse_json, run, sync, wait
from .files import File, Files, lines_of, text_of
from .service import Service

MIGRATE_TIMEOUT_SECONDS = 86400.0
PINNED = re.compile(r"[\w.,\[\]-]+==[^*]+|.*@[0-9a-f]{40}\b.*|--(hash|no-index|find-links|(extra-)?index-url).*|")
"""A line of requirements.txt that installs the same code every time."""

MANAGE = """#!/bin/sh
# Runs manage.py with the environment and the user of the service. Run it as root.
set -e
# systemd reads the file, as it does for the service, and the shell quotes the result.
variables=$(systemd-run --quiet --pipe --wait --collect --property=EnvironmentFile=/etc/{name}/environment \\
  /bin/sh -c 'export -p' </dev/null)
eval "$variables"
cd /srv/{name}
exec setpriv --reuid={name} --regid={name} --init-groups venv/bin/python manage.py "$@"
"""
VERSIONS = """
import apsw, django_raftsqlite, hashlib, json, pathlib
from django_raftsqlite.sqlite.entry import NEWEST
files = sorted(pathlib.Path(django_raftsqlite.__file__).parent.rglob("*.py"))
package = hashlib.sha256(b"".join(path.read_bytes() for path in files)).hexdigest()
print(json.dumps({"package": package, "protocol": NEWEST, "sqlite": apsw.sqlite_lib_version().rpartition(".")[0]}))
"""
STORAGE_IF_EMPTY = """
from django.db import connection
from django_raftsqlite import reads
with reads("leader"):
    if "django_migrations" not in connection.introspection.table_names():
        print("storage", (connection.settings_dict["OPTIONS"].get("archive") or {}).get("storage", ""))
"""


class Machine:
    """This machine during the deploy ``run_id``. Each public method is a step, and raises Failure."""

    def __init__(self, run_id: str) -> None:
        self._run_id = run_id
        self._plan = json.loads(text_of(STAGE / "own" / "machine.json"))
        name = self._name = self._plan["name"]
        self._project = Path("/srv", name)
        self._venv = self._project / "venv"
        self._environment = Path("/etc", name, "environment")
        self._certificate = Path("/etc", name, f"{self._plan['stem']}.pem")
        self._unit = Path("/etc/systemd/system", f"{name}.service")
        self._manage = Path("/usr/local/bin", f"{name}-manage")
        self._files = Files(self._project, name)
        self._state = self._files.state
        self._service = Service(self._plan, self._manage, self._certificate)
        self._disturbed = ""

    def say(self, text: str) -> None:
        """Print a line. A step goes on to its end if the connection is lost."""
        with suppress(OSError):
            os.write(2, f"{self._plan['host']}: {text}\n".encode(errors="replace"))

    def prepare(self) -> None:
        """Install the requirements beside the present ones, and print the machine's state for ``deploy.sh``."""
        self._adopt_first_installation()
        venv = self._build_venv()
        new = self._versions(venv)
        has_other = self._unit.exists() and (self._venv / "bin/python").exists() and self._venv.resolve() != venv
        old = self._versions(self._venv) if has_other else new
        self._files.save(venv=str(venv), upgrade=old["package"] != new["package"], old_protocol=old["protocol"])
        self._refuse_edits(self._files.changes(self._wanted()))
        running = self._service.is_active() and wait(10, self._service.why_no_leader) is None
        if running and old["sqlite"] != new["sqlite"]:
            raise Failure(
                f"the new requirements bring SQLite {new['sqlite']}, and members with {old['sqlite']} would refuse "
                'it. Pin apsw in requirements.txt, or follow "A new version of SQLite" in the manual.'
            )
        downgrade = running and new["protocol"] < old["protocol"]
        if downgrade and (used := self._service.protocol_in_use()) > new["protocol"]:
            raise Failure(f"the cluster uses protocol {used}, which the deployed django-raftsqlite lacks")
        # A founder whose first deploy is unfinished has a log, but perhaps no cluster yet.
        has_data = Path("/var/lib", self._name, "db.sqlite3.raft/log.sqlite3").exists()
        state = "running" if running else "stopped" if has_data and not self._state.get("founder") else "new"
        sys.stdout.write(f"{state} upgrade" if self._state["upgrade"] else state)

    def update(self, migrate: str) -> None:
        """Bring a running machine to the new release."""
        self._files.save(founder=False)
        wanted = self._wanted()
        changes = self._files.changes(wanted)
        restart = bool(self._state["undo"]) or self._state["upgrade"] or self._service_changes(wanted)
        self._create_folders(first=False)
        page_worked = self._service.why_no_page() is None
        if restart:
            self._service.require_majority_without_me()
        with self._or_roll_back():
            if self._state["upgrade"]:  # a running node refuses the processes of another version
                self._systemctl("stop")
            self._install(changes)
            if migrate == "first":
                self.migrate()
            if not restart and any(self._project in path.parents for path in changes) and not self._reload():
                self._service.require_majority_without_me()
                restart = True
            if restart:
                self._systemctl("restart")
            self._service.wait_until_caught_up()
            self._service.wait_until_it_answers()
            if page_worked:
                self._service.expect(10, self._service.why_no_page)
            if self._certificate in changes:
                self._service.expect(30, self._service.why_old_certificate)
        self._commit(wanted)

    def start(self, role: str) -> None:
        """Install the release on a machine that does not serve, and start its service.

        ``role`` is "member", "founder", or "first" for the founder that creates the directory for backups.
        """
        self._create_folders(first=role == "first")
        self._files.save(founder=role != "member")
        with self._or_roll_back():
            if self._service.is_active():
                self._systemctl("stop")
            self._install(self._files.changes(self._wanted()))
            run("systemctl", "enable", self._name)
            self._systemctl("restart")

    def finish(self, migrate: str) -> None:
        """Wait for a machine that :meth:`start` has started."""
        with self._or_roll_back(disturbed="restart"):
            self._service.wait_until_caught_up()
            if migrate == "first":
                self.migrate()
            self._service.wait_until_it_answers()
        self._commit(self._wanted())

    def install(self, role: str) -> None:
        """Do the same as :meth:`start`, but leave the service stopped."""
        if self._service.is_active():
            raise Failure(f"--no-start needs stopped machines: run systemctl stop {self._name}")
        self._create_folders(first=role == "first")
        self._files.save(founder=role != "member")
        with self._or_roll_back():
            self._install(self._files.changes(self._wanted()))
        self._commit(self._wanted())

    def migrate(self) -> None:
        """Migrate the site's database, unless it is empty and may be the replacement of a lost one."""
        said = run(self._manage, "shell", "--verbosity=0", "--command", STORAGE_IF_EMPTY, what="reading the database")
        if found := re.search(r"^storage (.+)$", said, re.MULTILINE):
            words = ["raft", "backups", "--database=default", f"--storage={found[1]}", "--format=json"]
            if any(each["of"] not in (None, "this database") for each in parse_json(run(self._manage, *words))):
                raise Failure(
                    f"the database is empty, but the storage has backups of another. To bring that site back, run "
                    f"`{self._manage.name} raft restore`. To begin a new site, run `{self._manage.name} migrate`. "
                    "Then deploy again."
                )
        self.say("migrating")
        self.say(run(self._manage, "migrate", "--noinput", timeout=MIGRATE_TIMEOUT_SECONDS).rstrip())

    def report(self) -> None:
        """Say which release the machine has, and whether it answers."""
        if self._state["undo"]:
            release = "has this release's files, but its deploy is unfinished"
        elif self._state.get("deployed") == self._run_id:
            release = "has this release"
        else:
            release = "has the previous release" if self._unit.exists() else "has no release"
        state = (
            (self._service.why_no_answer() or "it answers") if self._service.is_active() else "its service is stopped"
        )
        self.say(f"{release}; {state}")

    def _wanted(self) -> dict[Path, File]:
        own, shared, source = STAGE / "own", STAGE / "shared", STAGE / "project"
        wanted: dict[Path, File] = {}
        for folder, folders, names in os.walk(source):
            for path in (Path(folder, name) for name in (*folders, *names)):
                target = self._project / path.relative_to(source)
                if path.is_symlink():
                    wanted[target] = File(str(path.readlink()))
                elif path.is_file():
                    wanted[target] = File(path, path.stat().st_mode & 0o755 | 0o640)
        unit = own / self._unit.name if (own / self._unit.name).exists() else shared / self._unit.name
        generated = own / ("founder.env" if self._state.get("founder") else "member.env")
        variables = "".join(map(text_of, (generated, shared / "environment", own / "environment")))
        key = self._certificate.with_suffix(".key")
        return wanted | {
            self._venv: File(self._state["venv"]),
            self._environment: File(variables.encode(errors="surrogateescape"), 0o600),
            self._unit: File(text_of(unit).encode(errors="surrogateescape")),
            self._manage: File(MANAGE.format(name=self._name).encode(), 0o755),
            key.with_name("authority.pem"): File(own / "authority.pem"),
            key: File(own / key.name, 0o600, owned_by_service=True),
            self._certificate: File(own / self._certificate.name),
        }

    def _adopt_first_installation(self) -> None:
        """Learn what the ``install.sh`` of 0.2.0 has installed, so that later edits can be told from that."""
        source = self._project / self._plan["stem"]
        if not self._state["files"] and (
            found := re.search(r"(?s)<<'END'\n(.*)END\n", text_of(source / "install.sh"))
        ):
            texts = {str(path): text_of(source / path.name) for path in (self._environment, self._unit)}
            self._files.save(texts={**texts, str(self._manage): found[1]})

    def _refuse_edits(self, changes: dict[Path, File | None]) -> None:
        if edited := [str(path) for path, file in changes.items() if self._files.is_edited(path, file)]:
            raise Failure(
                f"edited on this machine: {', '.join(edited[:10])}. Make the same edit in the project or in the "
                "directory of deploy.sh, or move the edited file away. Then deploy again."
            )

    def _service_changes(self, wanted: dict[Path, File]) -> bool:
        """Return whether the unit or its variables change. A member has no more use for ``peers`` or ``join``."""

        def settings(text: str) -> list[str]:
            return [
                line
                for line in re.sub(r'"peers": (null, "join": )?\[[^}]*?"\]', "", text).splitlines()
                if lines_of(line)
            ]

        texts = {path: wanted[path].content for path in (self._environment, self._unit)}
        return any(
            isinstance(new, bytes) and settings(new.decode(errors="surrogateescape")) != settings(text_of(path))
            for path, new in texts.items()
        )

    def _build_venv(self) -> Path:
        """Return a virtualenv with the requirements. A new one also gets a new commit of the same version."""
        requirements = text_of(STAGE / "project" / "requirements.txt")
        pinned = all(PINNED.fullmatch(line.strip()) for line in lines_of(requirements))
        identity = f"{sys.version_info[:2]} {requirements} {'' if pinned else self._run_id}"
        venv = self._project / ".venvs" / hashlib.sha256(identity.encode(errors="replace")).hexdigest()[:12]
        if not (venv / "complete").exists():
            self.say("installing the requirements")
            shutil.rmtree(venv, ignore_errors=True)
            try:
                run("python3", "-m", "venv", venv)
                run(venv / "bin/pip", "install", "--requirement", "requirements.txt", cwd=STAGE / "project")
            except Failure:
                shutil.rmtree(venv, ignore_errors=True)
                raise
            sync(venv)
            (venv / "complete").touch()
        return venv

    def _versions(self, venv: Path) -> dict[str, Any]:
        return dict(parse_json(run(venv / "bin/python", "-I", "-c", VERSIONS, what="importing django-raftsqlite")))

    def _create_folders(self, *, first: bool) -> None:
        name, archive = self._name, self._plan["archive"]
        owner = ["--directory", f"--owner={name}", f"--group={name}", "--mode=0700"]
        if archive is not None and not first and not Path(archive).is_dir():
            raise Failure(
                f"{archive} is missing. Mount the directory for backups that all machines share. If it is new, "
                f"create it there with: {shlex.join(['install', *owner, archive])}"
            )
        if execute("id", name)[0]:  # the id is the same on all machines, since they may share that directory
            shell = "--shell=/usr/sbin/nologin"
            run("useradd", "--uid=10001", "--user-group", f"--home-dir={self._project}", shell, name)
        for folder in (f"/var/lib/{name}", *self._plan["folders"]):
            if not Path(folder).is_dir():
                run("install", *owner, folder)

    def _install(self, changes: dict[Path, File | None]) -> None:
        """Change the files, and check that the code loads."""
        self._refuse_edits(changes)
        if self._venv.is_dir() and not self._venv.is_symlink():
            self._venv.symlink_to(self._venv.rename(self._project / ".venvs" / "original"))
        self._files.apply(changes)
        run("systemctl", "daemon-reload")
        found = re.search(r"^ExecStart=.*? (-- .*)", text_of(self._unit).replace("\\\n", " "), re.MULTILINE)
        words = shlex.split(found[1]) if found else []
        # With this variable, raft serve only loads the code, as it does before a reload.
        run("env", "RAFT_SERVE_FINGERPRINT={}", self._manage, "raft", "serve", *words, what="loading the new code")

    def _commit(self, wanted: dict[Path, File]) -> None:
        previous = self._state["undo"].get(str(self._venv))
        self._files.commit(wanted, deployed=self._run_id, founder=False)
        if previous is not None:
            keep = {"original", Path(self._state["venv"]).name, Path(previous).readlink().name}
            for venv in (self._project / ".venvs").iterdir():
                if venv.name not in keep:
                    shutil.rmtree(venv, ignore_errors=True)

    @contextmanager
    def _or_roll_back(self, disturbed: str = "") -> Iterator[None]:
        """Put the previous release back if the block fails. ``disturbed`` is what the service then needs."""
        self._disturbed = disturbed
        try:
            yield
        except ERRORS as error:
            self.say(str(error))
            self._roll_back()
            raise SystemExit(1) from error

    def _roll_back(self) -> None:
        undo = self._state["undo"]
        if self._disturbed and undo.get(str(self._unit), "") is None:
            return  # there is no previous release, and the cluster may already count on this node
        if self._state["upgrade"] and self._disturbed:
            with suppress(Failure):  # a node that does not run has not switched the protocol
                if (used := self._service.protocol_in_use()) > self._state["old_protocol"]:
                    self.say(f"the new files stay, because the old ones lack the cluster's new protocol {used}")
                    return
            self._systemctl("stop")
        if undo:
            self.say("putting the previous files back")
            self._files.restore()
            run("systemctl", "daemon-reload")
        if self._disturbed == "restart" or (self._disturbed == "reload" and not self._reload()):
            self._systemctl("restart")
        if self._disturbed:
            wait(self._plan["answer_seconds"], self._service.why_no_answer)

    def _systemctl(self, verb: str) -> None:
        self._disturbed = "restart"
        self.say("stopping the service" if verb == "stop" else "starting the service")
        if execute("systemctl", verb, self._name)[0]:
            raise Failure(f"systemctl {verb} {self._name} has failed{self._service.journal()}")

    def _reload(self) -> bool:
        """Reload the service. Return False if the new code needs a restart instead."""
        self.say("reloading")
        before, self._disturbed = self._disturbed, "reload"
        try:
            run(self._manage, "raft", "serve", "--reload")
        except Failure as error:
            if "the old code keeps running" in str(error):
                self._disturbed = before
            if "the new code needs new nodes" not in str(error):
                raise
            return False
        return True
