"""Refuses a release that was probably not meant for the site. Only what is new on this machine counts."""

from __future__ import annotations

import os
import re
import shutil
from contextlib import suppress
from fnmatch import fnmatchcase
from pathlib import Path
from tempfile import TemporaryDirectory

from .commands import STAGE, Failure, execute, parse_json, run
from .files import digest_of, lines_of, text_of
from .release import Release
from .state import Settings, State

SECRET = re.compile(r"\.env(\..*)?|.*\.key|id_(rsa|ecdsa|ed25519)")
"""The name of a file that usually holds secrets."""


class Accidents:
    """The checks of a staged release. Each raises Failure, unless ``state["flags"]`` has the flag that it names."""

    def __init__(self, release: Release, state: State, user: str) -> None:
        self._release = release
        self._state = state
        self._user = user

    def check_secrets(self) -> None:
        """Refuse to drop a variable, and to bring back a value, key or certificate that a deploy has replaced."""
        old = self._state["secrets"]
        new = self._release.secrets()
        harm = [f"drop {name}" for name in old if name not in new and not name.endswith((".pem", ".key"))]
        harm += [f"bring back an earlier {name}" for name in new if new[name] in self._state.get("retired", ())]
        harm += ["drop a key that earlier backups need"] * self._release.drops_backup_key()
        if harm:
            self._refuse("--secrets", f"this checkout would {', '.join(harm)}. Get a current copy of the secrets")

    def check_secret_files(self) -> None:
        """Refuse a new .env or key among the project's files, unless ``exclude`` asks for it with a line "+ ..."."""
        asked = [line[2:] for line in lines_of(text_of(STAGE / "shared/exclude")) if line.startswith("+ ")]
        found = [
            name
            for path in self._release.shipped()
            if SECRET.fullmatch(path.name) and not path.exists()
            for name in [path.relative_to(self._release.project)]
            if not any(fnmatchcase(f"/{name}", each if each[0] == "/" else f"*/{each}") for each in asked)
        ]
        if found and "--secrets" not in self._state["flags"]:
            for name in found:
                (STAGE / "project" / name).unlink()
            problem = f"this deploy would ship {', '.join(map(str, found[:10]))}, which may hold secrets"
            self._refuse("--secrets", f"{problem}. Name such files in the file exclude")

    def ignored_files(self) -> list[str]:
        """Return the shipped Python files that git ignores, unless ``exclude`` asks for them."""
        names = os.fsdecode((STAGE / "shared/ignored").read_bytes()).split("\0")
        asked = lines_of(text_of(STAGE / "shared/exclude"))
        return [name for name in names if (STAGE / "project" / name).is_file() and f"+ /{name}" not in asked]

    def check_ignored_files(self) -> None:
        """Refuse to add, change or delete a Python file that git ignores, such as local_settings.py."""
        staged = STAGE / "project"
        installed = self._release.project
        names = [
            *self.ignored_files(),
            *(name for name in self._state.get("ignored", ()) if not (staged / name).exists()),
        ]
        if changed := ", ".join(
            [name for name in names if digest_of(staged / name) != digest_of(installed / name)][:10]
        ):
            problem = f"git ignores {changed}, which this deploy would add, change or delete"
            self._refuse("--ignored-files", f"{problem}. Commit such a file, or name a new one in the file exclude")

    def check_unit(self) -> None:
        """Refuse a new line of the unit that systemd would skip, or whose comment would become part of its value."""
        unit = self._release.staged_unit
        installed = lines_of(text_of(self._release.unit))
        text = text_of(unit)
        unit.write_text(text, "utf-8", "surrogateescape")
        said = execute("systemd-analyze", "verify", unit)[2] if shutil.which("systemd-analyze") else ""
        problems = dict(re.findall(rf"(?mi)^{re.escape(str(unit))}:(\d+): (.*ignoring)", said))
        for number, line in enumerate(map(str.strip, text.split("\n")), 1):
            has_comment = re.match(r"[^#;].*\s#", re.sub(r"""(["']).*?\1""", "_", line))
            problem = "move the comment to a line of its own" if has_comment else problems.get(str(number))
            if problem and line not in installed:
                raise Failure(f"{unit.name}, line {number}: {problem}")

    def check_settings(self, new: Settings, old: Settings) -> None:
        """Refuse DEBUG, and static files that were not collected. ``old`` has the installed release's settings."""
        if new["debug"] and not old.get("debug"):
            problem = f"{new['module']} has DEBUG = True, which shows visitors your code and settings"
            self._refuse("--debug", f"{problem}. Turn it off, or choose another module with raft init --settings")
        known = old.get("uncollected", {})
        stale = [name for name, digest in new.get("uncollected", {}).items() if known.get(name) != digest]
        if stale:
            names = ", ".join(stale[:10]) + f" and {len(stale) - 10} more" * (len(stale) > 10)
            problem = f"STATIC_ROOT, {new['static']}, lacks {names}, or has another version"
            self._refuse("--no-static", f"{problem}. Run manage.py collectstatic")

    def staged_settings(self) -> Settings:
        """Return the new release's settings, or nothing if they do not load outside the project's directory."""
        with TemporaryDirectory(dir=self._release.project / ".venvs") as folder:  # the user cannot read the stage
            run("cp", "--archive", "--reflink=auto", f"{STAGE}/project/.", folder)
            run("chown", "--recursive", self._user, folder)
            return self._settings(Path(folder), Path(self._state["venv"]), installed=False)

    def installed_settings(self) -> Settings:
        """Return the settings in the project's directory, or nothing if they do not load."""
        project = self._release.project
        return self._settings(project, project / "venv", installed=True)

    def _settings(self, folder: Path, venv: Path, *, installed: bool) -> Settings:
        env = {"PATH": os.environ["PATH"], "HOME": str(self._release.project), "USER": self._user}
        env |= {"LOGNAME": self._user, **self._release.service_variables(installed=installed)}
        script = text_of(Path(__file__).with_name("project_settings.py"))
        user = ["setpriv", f"--reuid={self._user}", f"--regid={self._user}", "--init-groups"]
        found: Settings = {}
        with suppress(ValueError):
            found |= parse_json(execute(*user, venv / "bin/python", "-Bc", script, cwd=folder, env=env)[1])
        return found

    def _refuse(self, flag: str, problem: str) -> None:
        if flag not in self._state["flags"]:
            raise Failure(f"{problem}. To deploy it anyway, add {flag}.")
