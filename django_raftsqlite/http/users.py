"""Authenticates the users in a file of rqlite's format, and refuses requests from other sites' web pages."""

from __future__ import annotations

import base64
import hashlib
import hmac
import importlib.util
import json
import logging
import math
import re
import secrets
import threading
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path
from typing import Any

from django.conf import settings
from django.contrib.auth.hashers import BCryptPasswordHasher, check_password, identify_hasher
from django.http.request import HttpRequest, split_domain_port, validate_host

from ..core.common.clock import monotonic
from ..core.common.decoding import NotUtf8, decode
from ..core.common.interruptions import Event, Semaphore, try_acquire

logger = logging.getLogger("django_raftsqlite.http")

EVERYBODY = "*"
ALL = "all"
CREDENTIALS = "credentials"
PERMISSIONS = (
    ALL,
    CREDENTIALS,
    "query",
    "execute",
    "backup",
    "load",
    "status",
    "ready",
    "leader-ops",
    "keys-read",
    "keys-write",
)
_WITH_TABLES = ("query", "execute", "backup", "load")
_ONLY_IN_RQLITE = (
    *("join", "join-read-only", "join-read-replica", "remove", "demote", "promote"),
    *("snapshot", "optimize", "cdc-hwm-update", "ui"),
)
"""Permissions that grant nothing here. They are accepted so that rqlite's files work unchanged."""
_HASH = re.compile(r"(pbkdf2_sha\d+|argon2|bcrypt(_sha256)?|scrypt|md5)\$")

REMEMBERED_SECONDS = 60.0
"""Seconds for which the result of checking a password is kept: one check takes as long as many requests."""
AT_ONCE = 2
"""The most password hashes that are computed at the same time."""
MOST_CHECKS = 4
"""The most password checks that may run or wait while a wrong password is remembered.

Further checks are refused, so that a flood of wrong passwords leaves threads free for other requests.
"""
MAX_TURN_SECONDS = 10.0


class UsersFault(Exception):
    """The file of users cannot be used. The text says why."""


class TooManyChecks(Exception):
    """So many passwords are being checked that this one cannot be checked now."""


@dataclass(frozen=True, slots=True)
class User:
    """A user. ``password`` is plain or hashed, and ``token`` is the hexadecimal SHA-256 of a token."""

    password: str | None
    token: str | None
    permissions: frozenset[str]


@dataclass(slots=True)
class _Check:
    """A password check, shared by all requests with the same name and password.

    ``right`` is the result, or None while there is none. ``until`` is the monotonic time at which the check is
    forgotten. Only the creating thread writes to the object.
    """

    right: bool | None = None
    until: float = math.inf
    done: Event = field(default_factory=Event)


class Users:
    """The users in a file, which is read again when it has changed. Any thread may use the object."""

    def __init__(self, path: Path) -> None:
        """Raises UsersFault."""
        self._path = path
        self._key = secrets.token_bytes(32)
        self._turns = Semaphore(AT_ONCE)
        self._checks: dict[bytes, _Check] = {}
        self._mutex = threading.Lock()
        self._fault: str | None = None
        self._content = _read(path)
        self._users = _parse(self._content, path)

    def name_of(self, authorization: str) -> str:
        """Return the user of an Authorization header, or "" for an anonymous client or a wrong password.

        Raises TooManyChecks, and UsersFault while the file is broken.
        """
        self._renew()
        scheme, _, given = authorization.partition(" ")
        if scheme.lower() == "bearer":
            return next((name for name, user in self._users.items() if _has_token(user, given.strip())), "")
        if scheme.lower() != "basic":
            return ""
        try:
            name, _, password = base64.b64decode(given, validate=True).decode().partition(":")
        except ValueError:
            return ""
        return name if name != EVERYBODY and self._is_right(name, password) else ""

    def may(self, name: str, permissions: Iterable[str]) -> bool:
        """Return whether all these permissions are granted to the user or to everybody."""
        users = self._users
        granted = {each for who in (name, EVERYBODY) if who in users for each in users[who].permissions}
        return ALL in granted or granted.issuperset(permissions)

    def limited(self) -> list[str]:
        """Return the users who may run SQL or take dumps, but only with the listed tables."""
        using = [name for name in self._users if any(self.may(name, [each]) for each in _WITH_TABLES)]
        return [name for name in using if not self.may(name, [CREDENTIALS])]

    def _is_right(self, name: str, password: str) -> bool:
        user = self._users.get(name)
        if user is not None and _has_token(user, password):
            return True
        stored = None if user is None else user.password
        if stored is None:
            # Take as long as for an existing user.
            stored = next((each.password for each in self._users.values() if each.password is not None), "")
            user = None
        if not _is_hash(stored):
            return hmac.compare_digest(stored.encode(), password.encode()) and user is not None
        mark = hmac.digest(self._key, json.dumps([name, password, stored]).encode(), "sha256")
        check, mine = self._check_of(mark)
        if mine:
            taken: list[bool] = []
            try:
                if try_acquire(self._turns, MAX_TURN_SECONDS, taken):
                    check.right = _fits(password, stored) and user is not None
            finally:
                if taken:
                    self._turns.release()
                check.until = 0.0 if check.right is None else monotonic() + REMEMBERED_SECONDS
                check.done.set()
        if not check.done.wait(2 * MAX_TURN_SECONDS) or check.right is None:
            raise TooManyChecks
        return check.right

    def _check_of(self, mark: bytes) -> tuple[_Check, bool]:
        """Return the check of a password, and whether the caller is to make it. Raises TooManyChecks."""
        with self._mutex:
            now = monotonic()
            known = self._checks.get(mark)
            if known is not None and known.until > now:
                return known, False
            checks = self._checks = {each: check for each, check in self._checks.items() if check.until > now}
            results = [check.right for check in checks.values()]
            if False in results and results.count(None) >= MOST_CHECKS:
                raise TooManyChecks
            return checks.setdefault(mark, _Check()), True

    def _renew(self) -> None:
        # Compare the content, not the modification time: an editor may empty and fill the file within one tick of the
        # file system's clock.
        with self._mutex:
            try:
                content = _read(self._path)
                if content != self._content:
                    self._users = _parse(content, self._path)
                    self._content = content
            except UsersFault as error:
                if str(error) != self._fault:
                    logger.error("the HTTP API refuses all requests until this is fixed: %s", error)
                self._fault = str(error)
                raise
            self._fault = None


def why_foreign(request: HttpRequest) -> str | None:
    """Return why a request may come from another site's page, or None.

    A page can point its own host name at this machine (DNS rebinding). So a name must be in ALLOWED_HOSTS, where
    `"*"` does not count. An IP address needs no entry.
    """
    host = request.META.get("HTTP_HOST")
    if host is not None and not _is_ours(host):
        return f"the host {host[:100]!r} is not in ALLOWED_HOSTS: add it there ('*' does not count)"
    origin = request.headers.get("Origin")
    other_origin = origin is not None and (host is None or origin.partition("://")[2].lower() != host.lower())
    if other_origin or request.headers.get("Sec-Fetch-Site", "none") not in {"none", "same-origin"}:
        return "the request comes from a web page on another site"
    return None


def _is_ours(host: str) -> bool:
    name, _ = split_domain_port(host)
    if name == "localhost" or name.endswith(".localhost"):
        return True
    try:
        ip_address(name.strip("[]"))
    except ValueError:
        return bool(name) and validate_host(name, [each for each in settings.ALLOWED_HOSTS if each != "*"])
    return True


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError as error:
        raise UsersFault(f"the users file {path} cannot be read: {error.strerror}") from error


def _parse(content: bytes, path: Path) -> dict[str, User]:
    """Parse a users file, and return the users by name. Raises UsersFault."""
    try:
        found = json.loads(decode(content))
    except NotUtf8 as error:
        raise UsersFault(f"the users file {path} cannot be read: {error}") from error
    except ValueError as error:
        raise UsersFault(f"the users file {path} is not valid JSON: {error}") from error
    if not isinstance(found, list) or not all(isinstance(each, dict) for each in found):
        raise UsersFault(f'{path} is not a list of users, such as [{{"username": "eva", "password": "…", …}}]')
    users: dict[str, User] = {}
    for each in found:
        user = _user(each, path)
        if users.setdefault(each["username"], user) is not user:
            raise UsersFault(f"{path}: {each['username']} is listed twice: merge the two entries")
    return users


def _user(given: Mapping[str, Any], path: Path) -> User:
    name = given.get("username")
    password = given.get("password")
    token = given.get("token_sha256")
    permissions = given.get("perms", [])
    if not isinstance(name, str) or not name:
        raise UsersFault(f'{path}: a user has no "username"')
    if not isinstance(password, str | None) or not isinstance(token, str | None):
        raise UsersFault(f'{path}: "password" and "token_sha256" of {name} have to be text')
    if token is not None and (len(token) != 64 or set(token.lower()) - set("0123456789abcdef")):
        raise UsersFault(f'{path}: "token_sha256" of {name} is not a SHA-256 in hexadecimal (64 digits)')
    if not isinstance(permissions, list) or not all(isinstance(each, str) for each in permissions):
        raise UsersFault(f'{path}: "perms" of {name} is not a list such as ["query", "execute"]')
    unknown = sorted(given.keys() - {"username", "password", "token_sha256"})
    if unknown and "perms" not in given:
        raise UsersFault(f'{path}: {name} has no "perms": is "{unknown[0]}" a typo?')
    for each in permissions:
        if each not in PERMISSIONS + _ONLY_IN_RQLITE and not each.startswith(("keys-read:", "keys-write:")):
            raise UsersFault(f"{path}: {name} has the unknown permission {each!r}: use {', '.join(PERMISSIONS)}")
    if password is not None:
        _check_hash(password, f"{path}: the password of {name}")
    return User(password or None, token and token.lower(), frozenset(permissions))


def _check_hash(stored: str, what: str) -> None:
    """Raise UsersFault for a hash that would fail at each request, or be mistaken for the password itself."""
    if _is_bcrypt(stored) and importlib.util.find_spec("bcrypt") is None:
        raise UsersFault(f"{what} is a bcrypt hash, which needs: pip install bcrypt")
    if _HASH.match(stored):
        try:
            identify_hasher(stored).decode(stored)
        except ValueError as error:
            raise UsersFault(f"{what} is a hash that cannot be checked ({error}): generate a new one") from error


def _has_token(user: User, given: str) -> bool:
    digest = hashlib.sha256(given.encode()).hexdigest()
    return user.token is not None and hmac.compare_digest(user.token, digest)


def _is_bcrypt(stored: str) -> bool:
    """Return whether a stored password is a bcrypt hash, as rqlite uses."""
    return len(stored) == 60 and stored.startswith(("$2a$", "$2b$", "$2y$"))


def _is_hash(stored: str) -> bool:
    if _is_bcrypt(stored):
        return True
    try:
        identify_hasher(stored)
    except ValueError:
        return False
    return "$" in stored


def _fits(password: str, stored: str) -> bool:
    if _is_bcrypt(stored):
        return BCryptPasswordHasher().verify(password, f"bcrypt${stored}")
    return check_password(password, stored)
