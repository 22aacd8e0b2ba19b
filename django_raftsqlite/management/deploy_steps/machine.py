"""The steps of a deploy on one machine, and the way back from each."""

from __future__ import annotations

import hashlib
import json
import re
import shlex
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

from .accidents import Accidents
from .commands import ERRORS, STAGE, Failure, execute, parse_json, run, say, sync, wait
from .files import File, Files, lines_of, text_of
from .release import Release
from .service import Service
from .state import Disturbance
from .variables import parse

MIGRATE_TIMEOUT_SECONDS = 86400.0
READY_SECONDS = 2.0
OLDEST_MEMBER = 11
"""The newest protocol of 0.11.0. Later releases refuse the members of earlier ones."""
PINNED = re.compile(r"[\w.,\[\]-]+==[^*]+|.*@[0-9a-f]{40}\b.*|--(hash|no-index|find-links|(extra-)?index-url).*|")
"""A line of requirements.txt that installs the same code every time."""

VERSIONS = """
import django_raftsqlite, hashlib, json, pathlib
from django_raftsqlite.sqlite.entry import NEWEST
files = sorted(pathlib.Path(django_raftsqlite.__file__).parent.rglob("*.py"))
package = hashlib.sha256(b"".join(path.read_bytes() for path in files)).hexdigest()
print(json.dumps({"package": package, "protocol": NEWEST}))
"""
STORAGE_IF_EMPTY = """
from django.db import connection
from django_raftsqlite import reads
with reads("leader"):
    if "django_migrations" not in connection.introspection.table_names():
        print("storage", (connection.settings_dict["OPTIONS"].get("archive") or {}).get("storage", ""))
"""


class Machine:
    """This machine during the deploy ``run_id``. Each public method is a step, and raises Failure.

    The journal of the changed files stays open until :meth:`commit`, so that :meth:`undo` can follow any other step.
    """

    def __init__(self, host: str, run_id: str) -> None:
        self._run_id = run_id
        self._say = partial(say, host)
        try:
            self._plan = json.loads(text_of(STAGE / "own" / "machine.json"))
        except json.JSONDecodeError as error:
            raise Failure(f"machine.json, line {error.lineno}: {error.msg}") from None
        name = self._name = self._plan["name"]
        self._files = Files(Path("/srv", name), name)
        self._state = self._files.state
        release = self._release = Release(self._plan, self._state)
        self._project = release.project
        self._unit = release.unit
        self._manage = release.manage
        self._venv = self._project / "venv"
        self._accidents = Accidents(release, self._state, name)
        self._service = Service(self._plan, self._manage, release.certificate)

    def prepare(self, number: str, finished: str, *flags: str) -> None:
        """Check the release, install its requirements beside the present ones, and print its id and the state.

        The site's last finished deploy had that ``number``, and the id ``finished``. ``flags`` skip checks.
        """
        self._state |= {"number": int(number), "finished": finished, "flags": list(flags), "disturbed": ""}
        self._state["id"] = self._release.identity()
        if not self._state["undo"] or "secrets" not in self._state:
            self._state["secrets"] = self._release.secrets(installed=True)
        self._accidents.check_secret_files()
        self._accidents.check_unit()
        self._accidents.check_ignored_files()
        venv, new = self._build_venv()
        old = new
        works = self._unit.exists()
        try:
            old = self._versions(self._venv) if works and self._venv.resolve() != venv else new
        except (Failure, OSError):
            self._say("the installed virtualenv no longer works, as after an upgrade of Python, and will be replaced")
            works = False
        self._state["venv"] = str(venv)
        if not (self._state["undo"] and self._state["upgrade"]):  # a rollback would go back before that upgrade
            self._state |= {"upgrade": old["package"] != new["package"], "old_protocol": old["protocol"]}
        self._create_user()
        self._check_and_save_settings()
        self._refuse_edits(self._files.changes(self._release.wanted()))
        self._accidents.check_secrets()
        running = works and self._service.is_active() and wait(10, self._service.why_no_leader) is None
        # A web server is not ready during an election, nor for a moment after it.
        self._files.save(served=wait(READY_SECONDS if running else 0, self._service.why_no_answer) is None)
        if running:
            self._refuse_protocols(old, new)
        state = self._reported_state(running=running)
        sys.stdout.write(f"\n{self._state['id']} {state}{' upgrade' * self._state['upgrade']}")

    def update(self, migrate: str) -> None:
        """Bring a running machine to the new release. It serves nothing while its code changes."""
        self._files.save(founder=False)
        if (problem := wait(READY_SECONDS, self._why_it_could_not_start)) is not None:
            raise Failure(problem)
        changes = self._files.changes(self._release.wanted())
        unfinished = {*map(Path, self._state["undo"])}
        # A running node refuses the processes of another version, and may have an unfinished deploy's variables.
        stop = self._state["upgrade"] or not unfinished.isdisjoint({self._unit, self._release.environment})
        restart = stop or self._service_changes()
        new_code = any(self._project in path.parents for path in (*changes, *unfinished))
        self._create_folders(first=False)
        page_worked = self._service.why_no_page() is None
        if restart and not stop:
            self._service.require_majority_without_me()
        with self._or_roll_back():
            if restart or new_code or not self._state["served"]:
                self._leave_service(stop=stop)
            self._install(changes)
            if migrate == "first":
                self.migrate()
            self._return_to_service(restart=restart)
            self._service.wait_until_caught_up()
            self._service.wait_until_it_answers()
            if page_worked:
                self._service.expect(10, self._service.why_no_page)
            if self._release.certificate in changes:
                self._service.expect(30, self._service.why_old_certificate)

    def start(self, role: str) -> None:
        """Install the release on a machine that does not serve, and start its service.

        ``role`` is "member", "founder", or "first" for the founder that creates the directory for backups.
        """
        self._create_folders(first=role == "first")
        self._files.save(founder=role != "member")
        with self._or_roll_back():
            if self._service.is_active():
                self._systemctl("stop")
            self._install(self._files.changes(self._release.wanted()))
            run("systemctl", "enable", self._name)
            self._systemctl("restart")

    def finish(self, migrate: str) -> None:
        """Wait for a machine that :meth:`start` has started."""
        with self._or_roll_back():
            self._service.wait_until_caught_up()
            if migrate == "first":
                self.migrate()
            self._service.wait_until_it_answers()

    def install(self, role: str) -> None:
        """Do the same as :meth:`start`, but leave the service stopped."""
        if self._service.is_active():
            raise Failure(f"--no-start needs stopped machines: run systemctl stop {self._name}")
        self._create_folders(first=role == "first")
        self._files.save(founder=role != "member")
        with self._or_roll_back():
            self._install(self._files.changes(self._release.wanted()))
        # A deployed machine without this directory takes its disk for unmounted.
        self._create_folder(f"/var/lib/{self._name}/db.sqlite3.raft")

    def commit(self, number: str, finished: str) -> None:
        """Close the journal, now that all machines work. A higher ``number`` stops those that missed the deploy."""
        state = self._state
        marker = self._release.marker
        state |= {"number": int(number), "finished": finished}
        has_founded = bool(state.get("founder")) and self._service.is_active()
        if has_founded:
            state["founder"] = False  # from now on, an empty disk joins
        previous = state["undo"].get(str(self._venv))
        wanted = self._release.wanted()
        self._files.apply({path: wanted[path] for path in (marker, *[self._release.environment] * has_founded)})
        old = {*state["secrets"].values()}
        new = {*self._release.secrets().values()}
        state["retired"] = sorted({*state.get("retired", ()), *old} - new)
        state |= {"variables": self._release.owners_variables(), "ignored": self._accidents.ignored_files()}
        state |= {"settings": state["new_settings"], "kept": state["keep"]}
        self._files.commit(wanted, deployed=self._run_id, deployed_id=state["id"], founder=False, disturbed="")
        if previous is not None:
            keep = {Path(state["venv"]).name, Path(previous).readlink().name}
            for venv in (self._project / ".venvs").iterdir():
                if venv.name not in keep:
                    shutil.rmtree(venv, ignore_errors=True)

    def undo(self) -> None:
        """Put the previous release back, because the deploy has failed on another machine."""
        if self._state["disturbed"] == "restart" and self._state["served"]:
            self._service.require_majority_without_me()
        self._roll_back()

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
        self._say("migrating")
        self._say(run(self._manage, "migrate", "--noinput", timeout=MIGRATE_TIMEOUT_SECONDS).rstrip())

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
        self._say(f"{release}; {state}")

    def _why_it_could_not_start(self) -> str | None:
        """Return a problem if this machine has always been alone, and the release tells it to join others."""
        if '"join": [' not in self._release.variables().get("RAFTSQLITE_DEFAULT", ""):
            return None
        with suppress(ValueError):
            known = json.loads(text_of(Path("/var/lib", self._name, "db.sqlite3.raft/members.json")))
            if len(known["members"]) == 1 and not known.get("several"):
                return "this is the site's only machine so far: deploy to the new machines first, or to all at once"
        return None

    def _check_and_save_settings(self) -> None:
        """Compare the staged settings with the installed ones, and note them with the static files that stay."""
        if "settings" not in self._state:
            self._state["settings"] = self._accidents.installed_settings()
        if settings := self._accidents.staged_settings():
            self._accidents.check_settings(settings, self._state["settings"])
        keep = self._release.previous_static_files(self._state["settings"].get("static"))
        self._files.save(new_settings=settings, keep=keep)

    def _refuse_protocols(self, old: dict[str, Any], new: dict[str, Any]) -> None:
        """Raise Failure if a member with the ``new`` versions could not join those that run the ``old`` ones."""
        downgrade = new["protocol"] < old["protocol"]
        if downgrade and (used := self._service.protocol_in_use()) > new["protocol"]:
            raise Failure(f"the cluster uses protocol {used}, which the deployed django-raftsqlite lacks")
        if old["protocol"] < OLDEST_MEMBER < new["protocol"]:
            raise Failure(
                "the running django-raftsqlite is older than 0.11.0, and the new one would refuse its members. "
                "Deploy each release up to 0.11.0 first, or stop the service on all machines and deploy again"
            )

    def _reported_state(self, *, running: bool) -> str:
        """Return the word by which the deploy script chooses this machine's steps."""
        if running:
            return "serving" if self._state["served"] else "running"
        # A founder whose first deploy is unfinished has a log, but perhaps no cluster yet.
        has_data = Path("/var/lib", self._name, "db.sqlite3.raft/log.sqlite3").exists()
        return "stopped" if has_data and not self._state.get("founder") else "new"

    def _refuse_edits(self, changes: dict[Path, File | None]) -> None:
        if edited := [str(path) for path, file in changes.items() if self._files.is_edited(path, file)]:
            raise Failure(
                f"edited on this machine: {', '.join(edited[:10])}. Make the same edit in the project or in the "
                "directory of deploy.sh, or move the edited file away. Then deploy again."
            )

    def _service_changes(self) -> bool:
        """Return whether the unit or its variables change. A member has no more use for ``peers`` or ``join``."""

        def settings(unit: Path, variables: dict[str, str]) -> list[str]:
            lines = [*filter(lines_of, text_of(unit).splitlines()), *sorted(map("=".join, variables.items()))]
            return [re.sub(r'"peers": (null, "join": )?\[[^}]*?"\]', "", line) for line in lines]

        installed = settings(self._unit, parse(text_of(self._release.environment)))
        return installed != settings(self._release.staged_unit, self._release.variables())

    def _build_venv(self, *, afresh: bool = False) -> tuple[Path, dict[str, Any]]:
        """Return a virtualenv with the requirements, and its versions. Unpinned requirements get a new one."""
        requirements = text_of(STAGE / "project" / "requirements.txt")
        pinned = not afresh and all(PINNED.fullmatch(line.strip()) for line in lines_of(requirements))
        identity = f"{sys.version_info[:2]} {requirements} {'' if pinned else self._run_id}"
        venv = self._project / ".venvs" / hashlib.sha256(identity.encode(errors="replace")).hexdigest()[:12]
        if (venv / "complete").exists() and not afresh:
            with suppress(Failure, OSError):
                return venv, self._versions(venv)
            return self._build_venv(afresh=True)
        self._say("installing the requirements")
        shutil.rmtree(venv, ignore_errors=True)
        try:
            run("python3", "-m", "venv", venv)
            run(venv / "bin/pip", "install", "--requirement", "requirements.txt", cwd=STAGE / "project")
        except Failure:
            shutil.rmtree(venv, ignore_errors=True)
            raise
        sync(venv)
        (venv / "complete").touch()
        return venv, self._versions(venv)

    def _versions(self, venv: Path) -> dict[str, Any]:
        return dict(parse_json(run(venv / "bin/python", "-I", "-c", VERSIONS, what="importing django-raftsqlite")))

    def _create_user(self) -> None:
        if execute("id", self._name)[0]:  # the id is the same on all machines, since they may share a directory
            shell = "--shell=/usr/sbin/nologin"
            run("useradd", "--uid=10001", "--user-group", f"--home-dir={self._project}", shell, self._name)

    def _create_folders(self, *, first: bool) -> None:
        name = self._name
        archive = self._plan["archive"]
        if archive is not None and not first and not Path(archive).is_dir():
            raise Failure(
                f"{archive} is missing. Mount the directory for backups that all machines share. If it is new, "
                f"create it there with: {shlex.join(self._creating(archive))}"
            )
        for folder in (f"/var/lib/{name}", *self._plan["folders"]):
            self._create_folder(folder)

    def _create_folder(self, folder: str) -> None:
        if not Path(folder).is_dir():
            run(*self._creating(folder))

    def _creating(self, folder: str) -> list[str]:
        return ["install", "--directory", f"--owner={self._name}", f"--group={self._name}", "--mode=0700", folder]

    def _install(self, changes: dict[Path, File | None]) -> None:
        """Change the files, and check that the code loads."""
        self._refuse_edits(changes)
        self._files.apply(changes)
        run("systemctl", "daemon-reload")
        found = re.search(r"^ExecStart=.*? (-- .*)", text_of(self._unit).replace("\\\n", " "), re.MULTILINE)
        words = shlex.split(found[1]) if found else []
        # With this variable, raft serve only loads the code, as it does before a reload.
        run("env", "RAFT_SERVE_FINGERPRINT={}", self._manage, "raft", "serve", *words, what="loading the new code")
        if not self._state["new_settings"] and (settings := self._accidents.installed_settings()):
            self._accidents.check_settings(settings, self._state["settings"])
            self._files.save(new_settings=settings)

    @contextmanager
    def _or_roll_back(self) -> Iterator[None]:
        """Put the previous release back if the block fails."""
        try:
            yield
        except ERRORS as error:
            self._say(str(error))
            self._roll_back()
            raise SystemExit(1) from error

    def _roll_back(self) -> None:
        undo = self._state["undo"]
        disturbed = self._state["disturbed"]
        if disturbed and self._files.is_new(self._unit):
            return  # there is no previous release, and the cluster may already count on this node
        if not disturbed and self._service.is_active() and any(self._project in Path(each).parents for each in undo):
            return  # the service runs the code of a cancelled deploy, which this one has not touched
        if self._state["upgrade"] and disturbed:
            with suppress(Failure):  # a node that does not run has not switched the protocol
                if (used := self._service.protocol_in_use()) > self._state["old_protocol"]:
                    self._say(f"the new files stay, because the old ones lack the cluster's new protocol {used}")
                    return
        if disturbed == "restart":
            self._systemctl("stop")
        elif disturbed == "reload":
            self._leave_service()
        if undo:
            self._say("putting the previous files back")
            self._files.restore()
            run("systemctl", "daemon-reload")
        self._return_to_service(restart=False)
        self._disturb("")
        if disturbed and self._state["served"]:
            wait(self._plan["answer_seconds"], self._service.why_no_answer)

    def _leave_service(self, *, stop: bool = False) -> None:
        """Finish the requests and tasks. The nodes keep running, unless ``stop`` or ``raft serve`` cannot pause."""
        self._say("leaving service")
        if stop or execute(self._manage, "raft", "serve", "--pause")[0]:
            self._service.require_majority_without_me()
            self._systemctl("stop")
        else:
            self._disturb("pause")

    def _return_to_service(self, *, restart: bool) -> None:
        if restart or self._state["disturbed"] == "restart":
            self._systemctl("restart")
        elif self._state["disturbed"]:
            self._say("reloading")
            self._disturb("reload")
            status, output, errors = execute(self._manage, "raft", "serve", "--reload", "--format=json")
            if status and not ("{" in output and parse_json(output)["needs_restart"]):
                raise Failure(f"the reload has failed: {errors.rstrip()}")
            if status:
                self._service.require_majority_without_me()
                self._systemctl("restart")

    def _systemctl(self, verb: str) -> None:
        self._disturb("restart")
        self._say("stopping the service" if verb == "stop" else "starting the service")
        if execute("systemctl", verb, self._name)[0]:
            raise Failure(f"systemctl {verb} {self._name} has failed{self._service.journal()}")

    def _disturb(self, how: Disturbance) -> None:
        """Record what this deploy has last done to the service."""
        with suppress(OSError):  # a full disk must not keep the service down
            self._files.save(disturbed=how)
