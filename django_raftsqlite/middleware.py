"""Read-your-writes across nodes: :class:`SessionConsistencyMiddleware`."""

from __future__ import annotations

import logging
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from typing import Any, cast

from asgiref.sync import iscoroutinefunction, markcoroutinefunction
from django.conf import settings
from django.core.signals import got_request_exception
from django.db import connections
from django.http import HttpRequest, HttpResponse, HttpResponseBase, HttpResponseServerError, StreamingHttpResponse
from django.utils.cache import add_never_cache_headers, patch_vary_headers

from .backend.consistency import UserSession, user_session
from .backend.nodes import aliases_and_mirrors
from .backend.tokens import committed, decode, encode
from .core.driver.freshness import SeenState
from .core.exceptions import Error
from .errors import Unavailable

__all__ = ["OF_THIS_NODE", "SAFE_METHODS", "SessionConsistencyMiddleware"]

logger = logging.getLogger("django_raftsqlite.middleware")

OF_THIS_NODE = frozenset({"failed", "stuck", "suspect"})
"""Reasons of :class:`~django_raftsqlite.Unavailable` that concern this node alone: another one may answer."""

SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})


def _note_failure(**_kwargs: Any) -> None:
    """Remember an exception that Django turns into a 500: ``process_exception()`` only sees those of the view."""
    session = user_session()
    if session is not None:
        session.failure = sys.exception()


got_request_exception.connect(_note_failure)


class SessionConsistencyMiddleware:
    """Lets users see their own writes, and nothing older than they have read since, on every node.

    The response to a write carries a signed token, in a cookie and in a header. A request with a token reads nothing
    older, on any database of this backend. That covers the view, a streamed body and the middleware below. If the
    node cannot catch up within ``OPTIONS["timeout"]``, the query raises :class:`~django_raftsqlite.Unavailable`.

    A token is ignored if it was altered, or is of another cluster, or of a state that a restore has removed.

    Users who only read get no cookie, so their responses can still be cached. ``Vary`` names cookie and header if a
    token determined what was read, and if one is sent.

    A page cache ignores the token, so do not cache pages that must show a user's own changes. The cookie
    ``raftsqlite_session`` has the session cookie's path and domain, and ends with the browser's session. It is
    ``HttpOnly``, ``SameSite=Lax`` and, over HTTPS, ``Secure``. Scripts of another origin need the header
    ``Raftsqlite-Session`` in ``Access-Control-Expose-Headers``. All machines need the same ``SECRET_KEY``.

    If the project has databases of other backends, a POST without a quorum gets status 500, since it may have written
    there. So does a POST that has queued a write. A 503 may follow the queued writes of a GET, and cache writes other
    than a session's, even ``incr``.
    """

    sync_capable = True
    async_capable = True

    cookie_name = "raftsqlite_session"
    header_name = "Raftsqlite-Session"

    def __init__(self, get_response: Callable[[HttpRequest], Any]) -> None:
        self.get_response = get_response
        self._async = iscoroutinefunction(get_response)
        if self._async:
            markcoroutinefunction(self)

    def __call__(self, request: HttpRequest) -> HttpResponseBase | Awaitable[HttpResponseBase]:
        if self._async:
            return self.__acall__(request)
        session = UserSession(self._seen(request))
        with session:
            response: HttpResponseBase = self.get_response(request)
        return self._finished(request, response, session)

    async def __acall__(self, request: HttpRequest) -> HttpResponseBase:
        """Handle a request under ASGI."""
        session = UserSession(self._seen(request))
        with session:
            response: HttpResponseBase = await self.get_response(request)
        return self._finished(request, response, session)

    def process_exception(self, request: HttpRequest, exception: Exception) -> HttpResponseBase | None:
        """Answer a view's Unavailable if the request may be repeated. Otherwise return None."""
        session = user_session()
        return None if session is None else self._refusal(request, exception, session)

    def _refusal(
        self, request: HttpRequest, exception: BaseException | None, session: UserSession
    ) -> HttpResponseBase | None:
        """Return the response that invites another attempt, if that is safe."""
        if not isinstance(exception, Unavailable) or not _is_repeatable(request, session):
            return None
        if session.missed:
            logger.warning("this node could not catch up with the user's session: %s", exception)
        elif exception.reason in OF_THIS_NODE:
            logger.error("another node may be able to answer %s: %s", request.path, exception)
        elif request.method in SAFE_METHODS or len(aliases_and_mirrors()) == len(connections.settings):
            logger.error("the cluster cannot serve %s at the moment: %s", request.path, exception)
        else:
            return None  # it may have committed in a database of another backend
        return self.unavailable(request, exception)

    def unavailable(self, request: HttpRequest, exception: Unavailable) -> HttpResponseBase:  # noqa: ARG002
        """Return the response to a request that committed nothing and may be repeated; subclasses may override it.

        The default has status 503.
        """
        response = HttpResponse(
            "This server is unavailable. Please try again in a moment.", status=503, content_type="text/plain"
        )
        response.headers["Retry-After"] = "1"
        add_never_cache_headers(response)
        return response

    def _seen(self, request: HttpRequest) -> Mapping[str, SeenState]:
        found: dict[str, SeenState] = {}
        for where, token in (
            ("header", request.headers.get(self.header_name)),
            ("cookie", request.COOKIES.get(self.cookie_name)),
        ):
            try:
                seen = decode(token) if token else {}
            except ValueError:
                logger.debug("the token in the %s is ignored: it has no valid signature", where)
                continue
            for alias, one in seen.items():
                other = found.get(alias)
                if other is None or (one.lineage == other.lineage and one.version > other.version):
                    found[alias] = one
        return found

    def _finished(self, request: HttpRequest, response: HttpResponseBase, session: UserSession) -> HttpResponseBase:
        if response.status_code == HttpResponseServerError.status_code:
            response = self._refusal(request, session.failure, session) or response
        if session.seen.keys() & session.used.keys():
            patch_vary_headers(response, [self.header_name, "Cookie"])
        newer = self._newer(session)
        if newer:
            kept = {alias: seen for alias, seen in session.seen.items() if seen.reached is not False}
            self._hand_out(request, response, encode({**kept, **newer}))
        if session.seen and isinstance(response, StreamingHttpResponse):
            self._stream_within(response, session)
        return response

    def _newer(self, session: UserSession) -> dict[str, SeenState]:
        """Return the states that the user has now seen, for the aliases where they are newer than the token's."""
        newer: dict[str, SeenState] = {}
        for alias, node in session.used.items():
            before = session.seen.get(alias)
            if before is None and alias not in session.wrote:
                continue
            try:
                now = committed(node)
            except Error as error:
                logger.warning("no session token was issued for database %r: %s", alias, error)
                continue
            if (
                before is None
                or before.reached is False
                or alias in session.wrote
                or (now.lineage == before.lineage and now.version > before.version)
            ):
                newer[alias] = now
        return newer

    def _hand_out(self, request: HttpRequest, response: HttpResponseBase, token: str) -> None:
        response.headers[self.header_name] = token
        response.set_cookie(
            self.cookie_name,
            token,
            domain=settings.SESSION_COOKIE_DOMAIN,
            path=settings.SESSION_COOKIE_PATH,
            secure=settings.SESSION_COOKIE_SECURE or request.is_secure(),
            httponly=True,
            samesite="Lax",
        )
        # A shared cache must not mix the responses of users with different tokens.
        patch_vary_headers(response, [self.header_name, "Cookie"])

    def _stream_within(self, response: StreamingHttpResponse, session: UserSession) -> None:
        """Keep the session active while a body is streamed, which happens after the middleware has returned."""
        if getattr(response, "file_to_stream", None) is not None:  # a file, which the server may send on its own
            return
        content = response.streaming_content
        if response.is_async:
            response.streaming_content = _chunks_async(session, cast("AsyncIterator[bytes]", content))
        else:
            response.streaming_content = _chunks(session, cast("Iterable[bytes]", content))


def _is_repeatable(request: HttpRequest, session: UserSession) -> bool:
    return not session.wrote and (not session.queued or request.method in SAFE_METHODS)


def _chunks(session: UserSession, content: Iterable[bytes]) -> Iterator[bytes]:
    iterator = iter(content)
    while True:
        with session:
            chunk = next(iterator, None)
        if chunk is None:
            return
        yield chunk


async def _chunks_async(session: UserSession, content: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    iterator = aiter(content)
    while True:
        with session:
            chunk = await anext(iterator, None)
        if chunk is None:
            return
        yield chunk
