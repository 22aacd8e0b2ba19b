"""The folder that ``raft init`` writes: all of it or nothing, and never over a key or an edited file."""

from __future__ import annotations

import hashlib
import json
import os
import re
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import asdict
from pathlib import Path

from django.core.management.base import CommandError

from ...core.common import files
from ...core.common.decoding import NotUtf8, decode
from ...core.common.encryption import KeyFile, UnusableKey, new_key
from .certificates import AUTHORITY_DAYS, MEMBER_DAYS, file_stem, init_authority, issue_certificate
from .site_plan import BACKUP_KEY, Plan, checked_host

RECORD = "site.json"
"""The plan, and a digest of each file as it was written."""
NAME = re.compile(r"[a-z][a-z0-9_-]{0,30}")
"""A name that suits a user, a unit and a folder."""


class SiteFolder:
    """The output folder. ``plan`` is that of the last run, or None. Raises CommandError."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.plan: Plan | None = None
        self._digests: dict[str, str] = {}
        self._undo = ExitStack()
        try:
            record = json.loads(decode((path / RECORD).read_bytes()))
            self.plan = Plan(
                record["name"],
                record["archive"],
                tuple(map(checked_host, record["hosts"])),
                record["label"],
                tuple(record["domains"]),
                int(record["body_limit"]),
                tuple(record["beside"]),
                record["static_url"],
                bool(record["encrypts"]),
            )
            self._digests = dict(record["digests"])
        except FileNotFoundError:
            return
        except OSError as error:
            raise CommandError(
                f"{path} cannot be used: {error.strerror}. Name another directory with --dir."
            ) from error
        except NotUtf8 as error:
            raise CommandError(f"{path / RECORD} cannot be read: {error}.") from error
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise CommandError(
                f"{path / RECORD} is not as raft init wrote it: {error!r}. If a release before 0.10.0 wrote it, run "
                "raft init with 0.10.0 first."
            ) from error

    def settings_module(self) -> str | None:
        """Return the settings module that the last run gave the machines."""
        if self.plan is None:
            return None
        path = self.path / file_stem(self.plan.hosts[0]) / "member.env"
        try:
            text = decode(path.read_bytes())
        except OSError:
            return None
        except NotUtf8 as error:
            raise CommandError(f"{path} cannot be read: {error}.") from error
        found = re.search(r"(?m)^DJANGO_SETTINGS_MODULE=([\w.]+)", text)
        return found[1] if found else None

    def write(self, plan: Plan, texts: Mapping[str, str]) -> list[str]:
        """Write the texts, and the certificates that are missing. Return a note on each file that was left alone."""
        try:
            with self._undo:
                self._make_folder(self.path)
                self._write_certificates(plan)
                trusted = (self.path / "authority.pem").read_text("ascii", "ignore")
                texts = {**texts, **{f"{file_stem(host)}/authority.pem": trusted for host in plan.hosts}}
                notes = [note for name, text in texts.items() if (note := self._update(name, text))]
                notes += self._write_backup_key() if plan.encrypts else ()
                self._put(self.path / RECORD, json.dumps({**asdict(plan), "digests": self._digests}, indent=2) + "\n")
                self._undo.pop_all()
        except OSError as error:
            where = error.filename or self.path
            raise CommandError(f"{where} cannot be written: {error.strerror}. Nothing was changed.") from error
        except UnusableKey as error:
            raise CommandError(f"{error}. Nothing was changed.") from error
        return notes

    def _write_backup_key(self) -> Iterator[str]:
        """Make the site's first key, and yield a note. A lost key is not replaced, since the backups need it."""
        path = self.path / BACKUP_KEY
        if path.exists():
            KeyFile(path).public_keys()
        elif self.plan is not None and self.plan.encrypts:
            yield f"{path} is missing. A new machine needs it: put your copy there before you deploy."
        else:
            self._put(path, new_key())
            files.sync(path)
            yield (
                f"{path} is a new key, which encrypts the backups. Keep a copy away from the machines, as in a "
                "password manager: without it, no backup can be restored. The machines need pyrage in "
                "requirements.txt."
            )

    def _write_certificates(self, plan: Plan) -> None:
        authority = self.path / "authority.pem"
        key = self.path / "authority.key"
        if not authority.exists():
            if self.plan is not None:
                raise CommandError(f"{authority} is missing, and the machines would not trust a new one: put it back")
            init_authority(self.path, plan.name, AUTHORITY_DAYS)
            self._remove_on_failure(authority, key)
        for host in plan.hosts:
            folder = self.path / file_stem(host)
            self._make_folder(folder)
            pair = folder / f"{folder.name}.pem", folder / f"{folder.name}.key"
            if not any(path.exists() for path in pair):
                if not key.exists():
                    raise CommandError(f"{key} is needed to sign the certificate of {host}: put it back for this run")
                issue_certificate(self.path, [host], MEMBER_DAYS, folder)
                self._remove_on_failure(*pair)
            elif not all(path.exists() for path in pair):
                raise CommandError(
                    f"{folder} has only one of {pair[0].name} and {pair[1].name}: remove that file, too"
                )

    def _update(self, name: str, text: str) -> str | None:
        path = self.path / name
        digest = _digest(text.encode())
        if name == ".gitignore" and path.exists():  # any file that it ignores may hold a secret
            return None
        self._make_folder(path.parent)
        written = self._digests.get(name)
        self._digests[name] = digest
        present = _digest(path.read_bytes()) if path.exists() else None
        if present in (None, written) and present != digest:
            self._put(path, text)
        elif digest not in (present, written):
            self._put(path.with_name(f"{path.name}.new"), text)
            return f"{path} was edited, so it is unchanged. Merge {path.name}.new into it."
        return None

    def _put(self, path: Path, text: str) -> None:
        mode = (
            0o600 if path.name.startswith(("environment", BACKUP_KEY)) else 0o755 if path.suffix == ".sh" else 0o644
        )
        if path.exists():
            self._undo.callback(_put_back, path, path.read_bytes())
        else:
            self._remove_on_failure(path)
        with (
            files.replacing(path, draft=path.with_name(f".{path.name}.{os.getpid()}")) as draft,
            os.fdopen(files.create(draft, mode), "w", encoding="utf-8") as file,
        ):
            file.write(text)

    def _make_folder(self, path: Path) -> None:
        if not path.is_dir():
            path.mkdir(mode=0o700)
            self._undo.callback(path.rmdir)

    def _remove_on_failure(self, *paths: Path) -> None:
        for path in paths:
            self._undo.callback(path.unlink, missing_ok=True)


def _put_back(path: Path, data: bytes) -> None:
    with suppress(OSError):  # the first error is the one to report
        if path.read_bytes() != data:
            path.write_bytes(data)


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()
