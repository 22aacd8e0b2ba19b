"""Session tokens: signed database states that a later read on any node must have reached."""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Mapping

from django.core.signing import BadSignature, Signer
from django.db import DEFAULT_DB_ALIAS, connections

from ..core.driver.errors import borrowed
from ..core.driver.freshness import SeenState
from ..core.node.api import NodeConfig
from ..core.node.registry import open_node
from ..core.sqlite.tables import read_base
from .nodes import aliases_and_mirrors, node_of, original

__all__ = ["SALT", "committed", "decode", "encode", "session_token", "with_mirrors"]

SALT = "django_raftsqlite.session"


def session_token(using: str = DEFAULT_DB_ALIAS) -> str:
    """Return a token for ``reads(session=)`` that covers everything committed on this node.

    That includes this process's writes, except for those of an open transaction. The token has about 100 characters,
    and is safe in cookies, headers and URLs. It is signed with ``SECRET_KEY`` but not secret: it contains the alias
    and the number of committed transactions.

    Raises ValueError for an alias of another backend.
    """
    with connections[using].wrap_database_errors:
        state = committed(node_of(using).config)
    return encode({original(using) or using: state})


def committed(config: NodeConfig) -> SeenState:
    """Return the state that a read on this node would see now. Raises the driver's OperationalError."""
    with borrowed(open_node(config).readers) as reader:
        base = read_base(reader)
    return SeenState(base.lineage, base.version)


def encode(seen: Mapping[str, SeenState]) -> str:
    """Return a signed token for the states of these aliases."""
    value = {alias: [urlsafe_b64encode(one.lineage).decode(), one.version] for alias, one in seen.items()}
    return Signer(salt=SALT).sign_object(value)


def decode(token: str) -> dict[str, SeenState]:
    """The inverse of :func:`encode`. Raises ValueError for a token that was not signed with this project's keys."""
    try:
        value = Signer(salt=SALT).unsign_object(token)
    except BadSignature as error:
        raise ValueError("the session token was not signed by this project, or was altered") from error
    return {alias: SeenState(urlsafe_b64decode(lineage), int(version)) for alias, (lineage, version) in value.items()}


def with_mirrors(seen: Mapping[str, SeenState]) -> dict[str, SeenState]:
    """Return a token's states, and the same for the read-only aliases of its databases."""
    originals = {alias: original(alias) for alias in aliases_and_mirrors()}
    return {**seen, **{alias: seen[each] for alias, each in originals.items() if each and each in seen}}
