"""``OPTIONS["secret"]`` and ``OPTIONS["tls"]``, by which nodes trust each other, and whether the members need more.

A secret is a text, or is read from a file or the environment; there may be two of them during a rotation.
"""

from __future__ import annotations

import os
import shlex
import stat
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ...core.common.addresses import is_loopback, parse_address
from ...core.common.decoding import decode
from ...core.common.interruptions import raise_if_interruption
from ...core.common.wording import kind, suggest
from ...core.node.api import TLSFiles
from .given import Given

SECRET_MINIMUM = 16
SECRET_LARGEST = 4096
"""Bytes of a file that holds a secret."""

_SOURCES = ("file", "env")
_FILES = ("certificate", "key", "authority")

_HOW = (
    'Write the same random string on every node, such as the output of python -c "import secrets; '
    'print(secrets.token_hex(32))"; or {"file": path} or {"env": name of a variable} to read it from there.'
)
_TLS_ADVICE = 'Write {"certificate": path, "key": path, "authority": path}, all of them PEM files.'


def read_credentials(given: Given) -> tuple[Secrets | None, TLSFiles | None]:
    """Return the secrets and the TLS files; wrong ones count as missing."""
    secret = given.option("secret")
    tls = given.option("tls")
    secrets = None if secret is None else Secrets(given, secret)
    if given.has_problem("E004"):
        secrets = None
    tls_files = None if tls is None else _read_tls(given, tls)
    for path in secrets.files if secrets else ():
        _check_private(given, '["secret"]', path)
    if tls_files is not None:
        _check_private(given, '["tls"]["key"]', tls_files.key)
    return secrets, tls_files


def _check_private(given: Given, where: str, path: Path) -> None:
    """Report a key or secret that every user of the machine can read."""
    if _is_public(path):
        given.problem(
            "E004",
            f'["OPTIONS"]{where}',
            f"names {str(path)!r}, which every user of this machine can read, and use to join the cluster.",
            f"Run: chmod o-rwx {shlex.quote(str(path))}",
        )


def _is_public(path: Path) -> bool:
    """Return whether other users can reach and read a file.

    A read-only mount does not count: Docker and Kubernetes hand over secrets so, with a mode that cannot change.
    """
    try:
        file = path.resolve()
        if not file.stat().st_mode & stat.S_IROTH or os.statvfs(file).f_flag & os.ST_RDONLY:
            return False
        return all(folder.stat().st_mode & stat.S_IXOTH for folder in file.parents)
    except OSError as error:  # it is being replaced, or is a pipe
        raise_if_interruption(error)
        return False


def check_security(
    given: Given, address: str, peers: tuple[str, ...], secret: str | None, tls: TLSFiles | None, *, sought: bool
) -> None:
    """Report what members on the network lack; ``sought``: members are looked up, too."""
    count = "several" if sought else len({address, *peers})
    if count == 1 or given.has_problem("E004"):
        return
    if secret is None and tls is None:
        given.problem(
            "E004",
            "secret",
            f'is missing, and so is "tls": a cluster of {count} nodes would trust whoever connects.',
            'Write "secret" (the same random string on every node; loopback addresses only) or "tls" '
            '({"certificate": path, "key": path, "authority": path}).',
        )
    elif tls is None:
        for peer in (address, *peers):
            parsed = parse_address(peer)
            if isinstance(parsed, tuple) and not is_loopback(parsed[0]):
                given.problem(
                    "E004",
                    "tls",
                    f"is missing, and the member {peer!r} is not on a loopback address: traffic between the "
                    "nodes would cross the network unencrypted.",
                    'Write {"certificate": path, "key": path, "authority": path}, or use addresses such as '
                    '"127.0.0.1:7101" when all nodes are on this machine.',
                )
                return


class Secrets:
    """``OPTIONS["secret"]``: ``found`` has the secrets (one, or two while one replaces the other), ``files`` those
    that they were read from. Faults are reported to ``given``, and never contain a secret, or a part of one."""

    def __init__(self, given: Given, value: object) -> None:
        self._given = given
        self.found: list[str] = []
        self.files: list[Path] = []
        if not isinstance(value, list | tuple):
            self._take("", value)
        elif not 1 <= len(value) <= 2:
            self._fault("", f"is a list of {len(value)}.", "Write one secret, or two while one replaces the other.")
        else:
            for number, each in enumerate(value):
                self._take(f"[{number}]", each)
        if len(self.found) == 2 and self.found[0] == self.found[1]:
            self._fault("", "names the same secret twice.", "Write it once, or the new one and the old one.")

    def _fault(self, where: str, text: str, advice: str = _HOW) -> None:
        self._given.problem("E004", f'["OPTIONS"]["secret"]{where}', text, advice)

    def _take(self, where: str, value: object, source: str = "") -> None:
        if isinstance(value, Mapping):
            self._read(where, value)
        elif not isinstance(value, str):
            self._fault(where, f"is {kind(value)}.")
        elif len(value) < SECRET_MINIMUM:
            self._fault(where, f"{source}has {len(value)} characters; at least {SECRET_MINIMUM} are needed.")
        else:
            self.found.append(value)

    def _read(self, where: str, value: Mapping[object, object]) -> None:
        """Take the secret from the file or the variable that ``value`` names."""
        keys = list(value)
        if len(keys) != 1 or keys[0] not in _SOURCES:
            guess = suggest(str(keys[0]), _SOURCES) if len(keys) == 1 else ""
            self._fault(where, f'is a dictionary that must have exactly one key, "file" or "env".{guess}')
            return
        key = str(keys[0])
        name = value[keys[0]]
        where = f'{where}["{key}"]'
        if key == "env":
            if not isinstance(name, str) or not name:
                self._fault(where, f"is {kind(name)}.", "Write the name of an environment variable.")
            elif name not in os.environ:
                self._fault(where, f"is {name!r}, and there is no such variable.", "Set it for every process.")
            else:
                self._take(where, os.environ[name].strip(), f"is {name!r}, which ")
            return
        if not isinstance(name, str | os.PathLike) or not os.fspath(name):
            self._fault(where, f"is {kind(name)}.", "Write the path of a file that contains only the secret.")
            return
        path = Path(name).absolute()
        self.files.append(path)
        try:
            with path.open("rb") as file:
                data = file.read(SECRET_LARGEST + 1)
            if len(data) > SECRET_LARGEST:
                raise ValueError(f"it is larger than {SECRET_LARGEST} bytes")
            self._take(where, decode(data).strip(), f"is {str(path)!r}, which ")
            return
        except OSError as error:
            raise_if_interruption(error)
            reason = error.strerror or type(error).__name__
        except ValueError as error:
            reason = str(error)
        self._fault(
            where,
            f"is {str(path)!r}, which this user (uid {os.getuid()}) cannot read: {reason}.",
            "Name a file that contains only the secret, and that this user may read.",
        )


def _read_tls(given: Given, value: object) -> TLSFiles | None:
    """Return the files of ``OPTIONS["tls"]``, or None after a fault. Of a list of authorities, all are trusted."""

    def fault(where: str, text: str, advice: str = _TLS_ADVICE) -> None:
        given.problem("E004", f'["OPTIONS"]["tls"]{where}', text, advice)

    if not isinstance(value, Mapping):
        fault("", f"is {kind(value)}.")
        return None
    for key in value:
        if key not in _FILES:
            fault("", f"has the unknown key {key!r}.{suggest(str(key), _FILES)}")
    named: dict[str, Any] = {f'["{name}"]': value.get(name) for name in _FILES}
    if (authorities := value.get("authority")) and isinstance(authorities, list | tuple):
        del named['["authority"]']
        named |= {f'["authority"][{number}]': each for number, each in enumerate(authorities)}
    faults = {where: found for where, each in named.items() if (found := _file_fault(each))}
    for where, found in faults.items():
        fault(where, *found)
    if faults:
        return None
    certificate, key_file, *authority = (Path(each).absolute() for each in named.values())
    return TLSFiles(certificate=certificate, key=key_file, authority=tuple(authority))


def _file_fault(value: object) -> tuple[str, str] | None:
    """Return what is wrong with the path of a PEM file, and what to do."""
    if not isinstance(value, str | os.PathLike):
        what = "missing" if value is None else "empty" if value in ([], ()) else kind(value)
        return f"is {what}.", _TLS_ADVICE
    if not Path(value).is_file():
        why = "which is a directory" if Path(value).is_dir() else "and there is no such file"
        return f"is {str(value)!r}, {why}.", "Write the path of a PEM file."
    if not os.access(value, os.R_OK):
        advice = "Give this user read permission, or name another file."
        return f"is {str(value)!r}, which this user (uid {os.getuid()}) may not read.", advice
    return None
