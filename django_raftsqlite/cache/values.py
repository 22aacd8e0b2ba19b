"""Signed pickles. The signature keeps write access to the database from becoming code execution in the readers."""

from __future__ import annotations

import pickle
from collections.abc import Sequence
from hashlib import blake2b, sha256
from hmac import compare_digest
from typing import Any, Final

from django.db import OperationalError
from django.utils.encoding import force_bytes

from ..core.common.interruptions import raise_if_interruption
from .statements import Stored

MISSING: Final = object()
"""Stands for a value that is absent, wrongly signed, or cannot be loaded."""

_GREATEST = 2**63 - 1
_SIGNATURE = 16


def fits(number: int) -> bool:
    """Return whether a number fits SQLite's 64-bit integers."""
    return -_GREATEST - 1 <= number <= _GREATEST


class Values:
    """Signs and loads the values of one space. The first of ``secrets`` signs, and all of them are accepted."""

    __slots__ = ("_keys", "_space")

    def __init__(self, space: str, secrets: Sequence[str | bytes]) -> None:
        self._space = space
        keys = (sha256(b"django_raftsqlite.cache" + force_bytes(secret)).digest() for secret in secrets)
        # With a key, BLAKE2 needs no HMAC around it (RFC 7693), and small values are signed in a microsecond.
        self._keys = [blake2b(key=key, digest_size=_SIGNATURE) for key in keys]

    def dump(self, name: str, value: Any) -> Stored:
        """Return a value in its stored form. Raises the errors of pickling."""
        if type(value) is int and fits(value):
            return value
        pickled = pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
        return self._sign(self._keys[0], name, pickled) + pickled

    def load(self, name: str, stored: Stored) -> Any:
        """Return the value, or MISSING."""
        if type(stored) is int:
            return stored
        try:
            signature = stored[:_SIGNATURE]  # type: ignore[index]  # or it is no value
            pickled = stored[_SIGNATURE:]  # type: ignore[index]
            for key in self._keys:
                if compare_digest(signature, self._sign(key, name, pickled)):
                    return pickle.loads(pickled)  # noqa: S301 - signed by this site
        except OperationalError:  # the value's class has made a query, so an outage must not look like a miss
            raise
        except Exception as error:  # another release of the site may have pickled a class that is gone
            raise_if_interruption(error)
        return MISSING

    def _sign(self, key: blake2b, name: str, pickled: bytes) -> bytes:
        """Sign a pickle together with its space and key, so that it cannot be copied to another entry."""
        place = f"{len(self._space)} {len(name)} {self._space}{name}".encode("utf-8", "surrogatepass")
        signature = key.copy()
        signature.update(place + pickled)
        return signature.digest()
