"""The API as a WSGI application of its own, without the project's middleware, and the server that runs it."""

from __future__ import annotations

import logging
import resource
from collections.abc import Callable, Iterable
from contextlib import ExitStack, closing, suppress
from tempfile import TemporaryFile
from typing import IO, Any

from django.core.handlers.wsgi import WSGIRequest
from django.http import HttpResponse

from .api import Api
from .limits import MIB, MOST_BODY, MOST_CONNECTIONS, MOST_LOADED, SILENCE_SECONDS, SPARE_FILES, THREADS


def application(api: Api) -> Callable[[dict[str, Any], Callable[..., Any]], Iterable[bytes]]:

    def answer(environ: dict[str, Any], start_response: Callable[..., Any]) -> Iterable[bytes]:
        # Django would decode the query string with the body's charset, and fails on one such as "hex".
        request = WSGIRequest(environ | {"CONTENT_TYPE": environ.get("CONTENT_TYPE", "").partition(";")[0]})
        response = api(request, request.path_info)
        start_response(f"{response.status_code} {response.reason_phrase}", list(response.items()))
        file = getattr(response, "file_to_stream", None)
        if "wsgi.file_wrapper" not in environ:
            return response
        if file is not None:
            file.close = response.close
        elif isinstance(response, HttpResponse) and int(response["Content-Length"]) > MIB:
            file = _spooled(response)
        else:
            return response
        # The server sends a file on its own, however slow the client is, and does not buffer it in memory.
        wrapped: Iterable[bytes] = environ["wsgi.file_wrapper"](file)
        return wrapped

    return answer


def _spooled(response: HttpResponse) -> IO[bytes]:
    """Close a response, and return its body in a temporary file."""
    with closing(response), ExitStack() as stack:
        file = stack.enter_context(TemporaryFile())
        file.writelines(response)
        file.seek(0)
        stack.pop_all()
        return file


def room_for_connections() -> int:
    """Raise this process's limit of open files as needed, and return how many connections may be open.

    A node that cannot open a file for its log fails, so clients must never get the last ones.
    """
    each = 3  # the socket, and temporary files for a large request and a large answer
    wanted = each * MOST_CONNECTIONS + SPARE_FILES
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    files, most = (wanted if limit == resource.RLIM_INFINITY else min(limit, wanted) for limit in (soft, hard))
    if files < most:
        with suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))
            files = most
    return min(max((files - SPARE_FILES) // each, THREADS), MOST_CONNECTIONS)


def make_server(api: Api, host: str, port: int, *, loads: bool) -> Any:
    """Return a listening waitress server, whose ``run()`` serves until SystemExit. Raises ImportError and OSError.

    Waitress buffers requests and responses outside its worker threads, so slow clients occupy no thread. With
    ``loads``, a body may be as large as a database.
    """
    from waitress.channel import HTTPChannel  # noqa: PLC0415 - an optional extra
    from waitress.server import BaseWSGIServer, create_server  # noqa: PLC0415
    from waitress.task import WSGITask  # noqa: PLC0415

    class Task(WSGITask):  # type: ignore[misc]
        def build_response_header(self) -> Any:
            # Waitress closes the connection after a response without a length, although 204 and 304 never have one.
            headers = self.request.headers
            if self.has_body or self.version != "1.1" or headers.get("CONNECTION", "").lower() == "close":
                return super().build_response_header()
            self.close_on_finish = True  # keeps waitress from adding "Connection: close"
            header = super().build_response_header()
            self.close_on_finish = False
            return header

    class Channel(HTTPChannel):  # type: ignore[misc]
        task_class = Task

    logging.getLogger("waitress.queue").setLevel(logging.ERROR)  # that all threads are busy is not news
    sockets: dict[int, Any] = {}
    server = create_server(
        application(api),
        map=sockets,
        host=host,
        port=port,
        threads=THREADS,
        connection_limit=room_for_connections(),
        channel_timeout=SILENCE_SECONDS,
        cleanup_interval=SILENCE_SECONDS // 10,
        # Above this size, waitress resets the connection. So it is larger than MOST_BODY, and a body that is only a
        # little too large gets an answer that says so.
        max_request_body_size=MOST_LOADED if loads else 4 * MOST_BODY,
        ident=None,
        asyncore_use_poll=True,
        clear_untrusted_proxy_headers=True,
    )
    for listening in sockets.values():
        if isinstance(listening, BaseWSGIServer):
            listening.channel_class = Channel
    return server
