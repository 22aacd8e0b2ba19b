"""The release in the stage: the files that it gives a machine, its id, and its secrets."""

from __future__ import annotations

import hashlib
import os
import re
from pathlib import Path
from typing import Any

from .commands import STAGE, Failure
from .files import File, digest_of, text_of
from .state import State
from .variables import parse, unquote

MANAGE = """#!/bin/sh
# Runs manage.py with the environment and the user of the service. Run it as root.
set -e
# systemd sets the variables, as it does for the service, and the shell quotes the result.
variables() {{
  for each; do set -- "$@" "--setenv=$each"; shift; done
  systemd-run --quiet --pipe --wait --collect --uid={name} --property=EnvironmentFile=/etc/{name}/environment "$@" \\
    /bin/sh -c 'export -p' </dev/null
}}
unit=$(systemctl show --property=Environment --value {name}.service)
variables=$(eval "variables $unit")
eval "$variables"
cd /srv/{name}
exec setpriv --reuid={name} --regid={name} --init-groups venv/bin/python manage.py "$@"
"""
WORD = re.compile(r"""(?:"[^"]*"|'[^']*'|\S)+""")
HASHED = re.compile(r"[.-]([0-9a-f]{8,}|(?=\w*[0-9A-Z])[\w-]{8})\.")
"""The hash in the name of a static file, as Django and JavaScript bundlers write it."""


class Release:
    """The staged release for the machine of ``plan``. Raises Failure.

    A checkout may lack the secrets: ``environment``, the keys and the certificates. The installed ones then stay.
    """

    def __init__(self, plan: dict[str, Any], state: State) -> None:
        self._name = plan["name"]
        self._stem = plan["stem"]
        self._state = state
        self.project = Path("/srv", self._name)
        self.environment = Path("/etc", self._name, "environment")
        self.certificate = self.environment.with_name(f"{self._stem}.pem")
        self._backup_key = plan.get("backup_key")
        self.marker = self.environment.with_name("release")
        self.unit = Path("/etc/systemd/system", f"{self._name}.service")
        self.manage = Path("/usr/local/bin", f"{self._name}-manage")
        own = STAGE / "own" / self.unit.name
        self.staged_unit = own if own.exists() else STAGE / "shared" / own.name

    def shipped(self) -> dict[Path, File]:
        """Return the project's files."""
        source = STAGE / "project"
        files = {}
        for folder, folders, names in os.walk(source):
            for path in (Path(folder, name) for name in (*folders, *names)):
                target = self.project / path.relative_to(source)
                if path.is_symlink():
                    files[target] = File(str(path.readlink()))
                elif path.is_file():
                    files[target] = File(path, path.stat().st_mode & 0o755 | 0o640)
        return files

    def wanted(self) -> dict[Path, File]:
        """Return all files that the machine should have."""
        kept = [path for path in map(Path, self._state["keep"]) if path.is_file()]
        variables = "".join(f"{name}={value}\n" for name, value in self.variables().items())
        return {
            **{path: File(path, path.stat().st_mode & 0o777) for path in kept},
            **self.shipped(),
            **self._credentials(),
            self.project / "venv": File(self._state["venv"]),
            self.environment: File(variables.encode(), 0o600),
            self.unit: File(text_of(self.staged_unit).encode()),
            self.manage: File(MANAGE.format(name=self._name).encode(), 0o755),
            self.marker: File("{number} {id} {finished}\n".format_map(self._state).encode()),
        }

    def identity(self) -> str:
        """Return the release's id, which depends on nothing that differs between machines."""
        files = sorted((str(path), file.digest()) for path, file in self.shipped().items())
        parts = files, text_of(STAGE / "shared" / self.unit.name), sorted(self.owners_variables()["shared"].items())
        return hashlib.sha256(ascii(parts).encode()).hexdigest()[:12]

    def previous_static_files(self, root: str | None) -> list[str]:
        """Return the hashed static files that only the previous release has. Its pages may still ask for them."""
        kept = self._state.get("kept", [])
        if self._state["id"] == self._state.get("deployed_id"):
            return kept
        gone = map(Path, self._state["files"].keys() - {*kept, *map(str, self.shipped())})
        return [
            str(path) for path in gone if root and self.project / root in path.parents and HASHED.search(path.name)
        ]

    def owners_variables(self) -> dict[str, dict[str, str]]:
        """Return the variables of the "shared" file ``environment``, and of this machine's "own"."""
        found = {} if (STAGE / "shared/environment").exists() else dict(self._state.get("variables", {}))
        for folder, name in (("shared", "environment"), ("own", f"{self._stem}/environment")):
            if (path := STAGE / folder / "environment").exists():
                found[folder] = parse(text_of(path), name)
        if "shared" not in found:
            raise Failure("this machine needs the file environment: deploy once from a checkout that has the secrets")
        return found

    def variables(self) -> dict[str, str]:
        """Return all variables of the service, with their values still quoted."""
        name = "founder.env" if self._state.get("founder") else "member.env"
        owners = self.owners_variables()
        if not (generated := parse(text_of(STAGE / "own" / name), f"{self._stem}/{name}")):
            raise Failure(f"{self._stem}/{name} is missing: commit that file, or run raft init again")
        return generated | {"RAFT_RELEASE_FILE": str(self.marker)} | owners["shared"] | owners.get("own", {})

    def service_variables(self, *, installed: bool) -> dict[str, str]:
        """Return the values that the unit and its file of variables set, as they are staged or ``installed``."""
        unit = text_of(self.unit if installed else self.staged_unit).replace("\\\n", " ")
        words = [
            word.strip("\"'") for line in re.findall(r"(?m)^Environment=(.*)", unit) for word in WORD.findall(line)
        ]
        quoted = parse(text_of(self.environment)) if installed else self.variables()
        return dict(word.partition("=")[::2] for word in words) | {name: unquote(quoted[name]) for name in quoted}

    def secrets(self, *, installed: bool = False) -> dict[str, str]:
        """Return a digest of each variable, key and certificate, as it is staged or as it is ``installed``."""
        values = self.service_variables(installed=installed)
        for path, file in self._credentials().items():
            if digest := digest_of(path) if installed else file.digest():
                values[path.name] = digest
        return {
            name: hashlib.sha256(ascii((name, value)).encode()).hexdigest()
            for name, value in values.items()
            if not name.startswith(("RAFTSQLITE_", "RAFT_RELEASE_", "MACHINE_"))  # these follow the list of machines
        }

    def drops_backup_key(self) -> bool:
        """Return whether the release lacks a backup key that a deploy has installed."""
        if not (name := self._backup_key):
            return str(self.environment.with_name("backups.age.key")) in self._state["files"]
        if not (staged := STAGE / "shared" / name).exists():
            return False
        installed = re.findall(r"AGE-SECRET-KEY-\w+", text_of(self.environment.with_name(name)))
        return not {*installed} <= {*map(str.strip, text_of(staged).splitlines())}

    def _backup_keys(self) -> dict[Path, File]:
        if not self._backup_key:
            return {}
        path = self.environment.with_name(self._backup_key)
        for source in (STAGE / "shared" / path.name, path):
            if source.exists():
                return {path: File(source, 0o600, owned_by_service=True)}
        raise Failure(f"this machine needs {path.name}: put your copy of that key beside deploy.sh")

    def _credentials(self) -> dict[Path, File]:
        key = self.certificate.with_suffix(".key")
        paths = [key.with_name("authority.pem"), key, self.certificate]
        staged = [STAGE / "own" / path.name for path in paths]
        sources = staged if any(path.exists() for path in staged) else paths
        if missing := [f"{self._stem}/{path.name}" for path in sources if not path.exists()]:
            raise Failure(f"this machine needs {', '.join(missing)}: deploy from a checkout that has the secrets")
        return self._backup_keys() | {
            path: File(source, 0o600, owned_by_service=True) if path == key else File(source)
            for path, source in zip(paths, sources, strict=True)
        }
