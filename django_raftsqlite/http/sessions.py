"""Read consistency: the request's level, and the session token with which a client reads its own writes."""

from __future__ import annotations

from contextlib import suppress

from django.http import HttpRequest
from django.http.response import HttpResponseBase

from ..backend import tokens
from ..backend.gateway import Freshness, Gateway, NodeConfig, SeenState
from ..core.exceptions import Error, Unavailable
from ..middleware import SessionConsistencyMiddleware
from .parsing import BadRequest, Options

HEADER = SessionConsistencyMiddleware.header_name


class StaleRead(Exception):
    """This node's state is older than the client allows."""


def seen_by(request: HttpRequest, alias: str) -> SeenState | None:
    """Return the state in the client's session token, if any. Raises BadRequest."""
    token = request.headers.get(HEADER)
    try:
        return tokens.decode(token).get(alias) if token else None
    except ValueError:
        raise BadRequest(f"{HEADER} is not a valid token: send the one from the last response, or none") from None


def hand_out(response: HttpResponseBase, alias: str, config: NodeConfig, seen: SeenState | None) -> None:
    """Add a session token to the response. The token is never older than the one in the request."""
    with suppress(Error):  # the request itself is done
        now = tokens.committed(config)
        if seen is not None and seen.reached is None and seen.lineage == now.lineage and seen.version > now.version:
            now = seen
        response[HEADER] = tokens.encode({alias: now})


def catch_up(node: Gateway, options: Options, timeout: float) -> None:
    """Wait until this node's state is as new as the client asks. Raises StaleRead and Unavailable."""
    if options.level == "leader" or (options.level == "auto" and node.status()["role"] != "learner"):
        node.read_barrier(timeout=timeout)
        return
    if options.freshness is not None:
        try:
            node.catch_up(Freshness("bounded", options.freshness), timeout)
        except Unavailable as error:
            raise StaleRead from error
    if options.seen is not None:
        node.catch_up(Freshness("session", seen=options.seen), timeout)
