"""The encryption of backups and of the archive in the age format (https://age-encryption.org), by pyrage.

Only pyrage's functions for streams are used. The others hold the interpreter's lock until they end, which would delay
heartbeats.
"""

from __future__ import annotations

import io
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from .decoding import decode

MAGIC = b"age-encryption.org/"
OPTION = 'OPTIONS["archive"]["key"]'
LARGEST_KEY_FILE = 1024 * 1024
FIND_KEY = f"Add each key to the file that {OPTION} names. If one is lost for good, remove what needs it."

_END_OF_HEADER = re.compile(rb"\n--- [A-Za-z0-9+/]{43}\n.{16}", re.DOTALL)  # its MAC, and the payload's nonce

Read = Callable[[int], bytes]
Write = Callable[[bytes], object]


class UnusableKey(Exception):
    """The key is missing or wrong, so the encrypted file may well be intact. The message holds no secret."""


class Undecryptable(ValueError):
    """pyrage has rejected the data."""


@dataclass(frozen=True, slots=True)
class KeyFile:
    """A file of age identities, or none. The first one encrypts, and all of them decrypt.

    Each use reads the file again, so a rotation needs no restart. That may block, so the loop thread never uses it.
    ``text`` is the content of a file that is not read again. Raises UnusableKey.
    """

    path: Path | None = None
    text: str | None = field(default=None, repr=False)

    def __bool__(self) -> bool:
        return self.path is not None

    def loaded(self, *, once: bool = False) -> KeyFile:
        """Return a KeyFile that holds the file's present text, and so does not read the file again.

        ``once`` means that the caller reads the file only this one time. Only then may the file be a pipe.
        """
        if self.path is None or self.text is not None:
            return self
        try:
            if not once and self.path.exists() and not self.path.is_file():
                raise self._unusable("is not a regular file")
            with self.path.open("rb") as file:
                loaded = KeyFile(self.path, decode(file.read(LARGEST_KEY_FILE)))
        except (OSError, ValueError) as error:
            raise self._unusable(f"cannot be read: {getattr(error, 'strerror', error)}") from None
        loaded.public_keys()
        return loaded

    def public_keys(self) -> list[str]:
        """Return the public key of each identity."""
        return [str(identity.to_public()) for identity in self._identities()]

    def require(self, public_key: str, what: str) -> None:
        """Check that the file has the identity of a public key, for which ``what`` is encrypted."""
        if public_key not in self.public_keys():
            raise self._lacks(f"{what} is encrypted for the key {public_key}")

    def encrypt(self, read: Read, write: Write) -> str:
        """Encrypt a stream, and return the public key that was used."""
        recipient = self._identities()[0].to_public()
        _Streams(read, write).run(_pyrage().encrypt_io, [recipient])
        return str(recipient)

    def decrypt(self, read: Read, write: Write) -> None:
        """Decrypt a stream. Raises Undecryptable, for a truncated stream only after most of it was written."""
        _Streams(read, write).run(_pyrage().decrypt_io, self._identities())

    def encrypted(self, data: bytes) -> bytes:
        """Return a small file as it is to be stored, which is unchanged without a key."""
        if not self:
            return data
        target = io.BytesIO()
        self.encrypt(io.BytesIO(data).read, target.write)
        return target.getvalue()

    def decrypted(self, data: bytes, what: str) -> bytes:
        """Return the content of a small file, which need not be encrypted. Return ``b""`` if it is damaged.

        ``what`` names the file in error messages.
        """
        if not data.startswith(MAGIC):
            return data
        if not self:
            raise self._lacks(f"{what} is encrypted")
        target = io.BytesIO()
        try:
            self.decrypt(io.BytesIO(data).read, target.write)
        except Undecryptable as error:
            # pyrage raises OSError for the payload, which it reads only once a key has opened the header.
            if isinstance(error.__cause__, OSError) or not _END_OF_HEADER.search(data):
                return b""
            raise self._lacks(f"{what} is encrypted for another key, unless its header is damaged") from error
        return target.getvalue()

    def _lacks(self, problem: str) -> UnusableKey:
        if not self:
            return UnusableKey(
                f"{problem}. Name the key's file in {OPTION}, or give --key to drill or restore --into"
            )
        return UnusableKey(f"{problem}. Add that key to {self.path}, which has only {', '.join(self.public_keys())}")

    def _unusable(self, problem: str) -> UnusableKey:
        return UnusableKey(f"the backup key {self.path} {problem}. Put your copy there, as age-keygen wrote it")

    def _identities(self) -> list[Any]:
        if self.path is None:
            return []
        pyrage = _pyrage()
        found = []
        for number, line in enumerate(map(str.strip, (self.loaded().text or "").splitlines()), 1):
            if line and not line.startswith("#"):
                try:
                    found.append(pyrage.x25519.Identity.from_str(line))
                except pyrage.IdentityError:
                    raise self._unusable(f"has no valid AGE-SECRET-KEY-1 in line {number}") from None
        if not found:
            raise self._unusable("is empty")
        return found


NO_KEY = KeyFile()


class _Streams:
    """The input and output of one call of pyrage, with a record of the exceptions that they raise.

    pyrage turns such an exception into one of its own, and ignores one from the last write. So :meth:`run` raises the
    recorded exception itself.
    """

    def __init__(self, read: Read, write: Write) -> None:
        self._read = read
        self._write = write
        self._errors: list[BaseException] = []

    def read(self, size: int) -> bytes:
        return bytes(self._call(self._read, size))

    def write(self, data: bytes) -> int:
        self._call(self._write, data)
        return len(data)

    def flush(self) -> None:
        """Do nothing: the owner of the output closes it."""

    def _call(self, function: Callable[[Any], Any], argument: object) -> Any:
        try:
            return function(argument)
        except BaseException as error:
            self._errors.append(error)
            raise

    def run(self, function: Callable[..., None], keys: list[Any]) -> None:
        try:
            function(self, self, keys)
        except (_pyrage().DecryptError, OSError) as error:
            raise Undecryptable(str(error).partition("\n")[0]) from error
        finally:
            if self._errors:
                raise self._errors[0] from None


def new_key() -> str:
    """Return the text of a file with a new identity. Raises UnusableKey."""
    identity = _pyrage().x25519.Identity.generate()
    return f"# public key: {identity.to_public()}\n{identity}\n"


def _pyrage() -> Any:
    try:
        import pyrage  # noqa: PLC0415 - an extra
    except ImportError as error:
        raise UnusableKey("a backup key needs the package pyrage: pip install pyrage") from error
    return pyrage
