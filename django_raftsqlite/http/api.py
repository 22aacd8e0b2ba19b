"""The API's routes: their handlers, permissions and error responses."""

from __future__ import annotations

import asyncio
import json
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field, replace
from mmap import mmap
from pathlib import Path
from typing import IO, Any, NamedTuple

import apsw
from django.core.exceptions import ImproperlyConfigured, SuspiciousOperation
from django.core.handlers.asgi import ASGIRequest
from django.db import connections
from django.http import FileResponse, HttpRequest, HttpResponse
from django.http.response import HttpResponseBase

from ..backend.cached_tables import CachedTables
from ..backend.configuration.read_only import is_read_only
from ..backend.gateway import Gateway, NodeConfig
from ..backend.web.http_tables import ALL_TABLES, AllowedTables, listed_tables
from ..core.common.clock import monotonic
from ..core.common.interruptions import InternalTimeoutError, raise_if_interruption
from ..core.exceptions import CommitOutcomeUnknown, OperationalError, Unavailable
from ..core.sqlite.file.copying import NoSpace
from ..ops.backups.restoring import RestoreFailed
from ..ops.backups.taking import BackupFailed
from .addresses import Advertised, urls_of
from .answers import OUTAGES, StatementOutcome, encode, encode_in_pieces, explain, failure, logged, result_of
from .bodies import Body, read_body, read_rest
from .copies import MAGIC, copy_of, load_file
from .keys import answer_key, refuse_conditions
from .limits import MAX_WAIT_SECONDS, MIB, Refused
from .nodes import VERSION, members_of, readiness, status_of
from .parsing import BadRequest, Options, parse_options, parse_statements, units_of
from .repeated import AnsweredBefore, Repeatable
from .running import Numbers, RequestRunner
from .scripts import read_script
from .sessions import StaleRead, catch_up, hand_out, seen_by
from .users import CREDENTIALS, TooManyChecks, Users, UsersFault, why_foreign

JSON = "application/json; charset=utf-8"
PLAIN = "text/plain; charset=utf-8"


@dataclass(frozen=True, slots=True)
class ApiRequest:
    """A request with its node, user (empty if anonymous), path and parameters."""

    http: HttpRequest
    node: Gateway
    user: str
    path: str
    query: Mapping[str, str]
    options: Options
    began: float = field(default_factory=monotonic)

    @property
    def url(self) -> str:
        """The URL at which the client reached this API."""
        return f"{self.http.scheme}://{self.http.META.get('HTTP_HOST') or self.http.META.get('SERVER_NAME', '')}"


class Api:
    """The API of one database. Any thread may use it.

    ``backups`` is the folder for the backup before a load; None disables loading. A server that publishes its address
    sets ``advertised`` before it serves.
    """

    def __init__(self, alias: str, config: NodeConfig, users: Users, backups: Path | None = None) -> None:
        if is_read_only(connections.settings.get(alias, {})):
            raise ImproperlyConfigured(
                f'DATABASES["{alias}"] is read-only, which the HTTP API would not respect. Serve another alias, and '
                'give its users only the permission "query".'
            )
        self.advertised: Advertised | None = None
        self._alias = alias
        self._config = config
        self._users = users
        self._listed = listed_tables()
        self._backups = backups
        self._numbers = Numbers()
        self._mutex = threading.Lock()
        self._sequence = time.time_ns() // 1000

    def __call__(self, request: HttpRequest, path: str) -> HttpResponseBase:
        response: HttpResponseBase
        try:
            response = self._answer(request, path)
        except BadRequest as error:
            response = _plain(error.status, f"{error}\n")
        except (SuspiciousOperation, Refused) as error:
            response = _plain(400, f"{error}\n")
        except TooManyChecks:
            response = _try_again("too many passwords are being checked\n")
        except UsersFault:
            response = _try_again("the users file cannot be read: see the server's log\n")
        except CommitOutcomeUnknown as error:  # not status 503, after which some clients repeat the request
            response = _json({"results": [failure(error, Options())]})
        except OUTAGES as error:
            nobody = isinstance(error, Unavailable) and error.reason in {"no leader", "no quorum"}
            response = _try_again("leader not found\n" if nobody else f"{explain(error)}\n")
        except Exception as error:
            raise_if_interruption(error)
            response = _plain(500, f"{explain(error)}\n")
        if isinstance(response, HttpResponse):  # without a length, the server closes the connection afterwards
            response["Content-Length"] = str(sum(map(len, response)))
        response["X-RQLITE-VERSION"] = VERSION
        response["Cache-Control"] = "private, no-store"  # up to 5.2.14, Django's cache heeds only the first
        response["WWW-Authenticate"] = 'Basic realm="rqlite"'
        return response

    def _answer(self, request: HttpRequest, path: str) -> HttpResponseBase:
        foreign = why_foreign(request)
        if foreign is not None:
            return _plain(403, f"refused: {foreign}\n")
        route = next((each for each in ROUTES if path.startswith(each.path)), None)
        if route is None:
            return _plain(404, "")
        user = self._users.name_of(request.headers.get("Authorization", ""))
        if not self._users.may(user, route.permissions):
            return _plain(401, "")
        if request.method not in route.methods:
            return HttpResponse(status=405, headers={"Content-Type": PLAIN, "Allow": ", ".join(route.methods)})
        if route.path != KEYS:
            refuse_conditions(request.headers, has_etag=False)
        request.encoding = "utf-8"  # for the query string, whatever the body's charset is
        query = request.GET.dict()
        options = replace(parse_options(query), seen=seen_by(request, self._alias))
        repeatable = route.answer in {Api.query, Api.request} or (route.answer is Api.execute and not options.queue)
        if "Idempotency-Key" in request.headers and request.method == "POST" and not repeatable:
            raise BadRequest(
                "Idempotency-Key works only with PUT, DELETE, /db/execute and /db/request, without ?queue"
            )
        try:
            answer = route.answer(self, ApiRequest(request, Gateway.open(self._config), user, path, query, options))
        except StaleRead:
            if route.path == KEYS:
                return _plain(503, "stale read\n")
            answer = _json({"results": [], "error": "stale read"})
        if path.startswith(("/db/", KEYS)) and answer.status_code < 300:
            hand_out(answer, self._alias, self._config, options.seen)
        return answer

    # ---- statements

    def execute(self, asking: ApiRequest) -> HttpResponse:
        """Run writes."""
        return self._queue(asking) if asking.options.queue else self._run(asking, tables=False)

    def request(self, asking: ApiRequest) -> HttpResponse:
        """Run reads and writes."""
        return self._run(asking, tables=True)

    def query(self, asking: ApiRequest) -> HttpResponse:
        """Run reads."""
        if asking.http.method == "GET":
            if not asking.query.get("q"):
                raise BadRequest("query parameter not set")
            body = asking.query["q"].encode(errors="replace")
            kind = "text/plain"
        else:
            body = read_body(asking.http)
            kind = asking.http.headers.get("Content-Type", "")
        runner = self._runner(asking, body)
        return _tell(asking, runner.read(units_of(parse_statements(body, kind))))

    def _run(self, asking: ApiRequest, *, tables: bool) -> HttpResponse:
        body = read_body(asking.http)
        runner = self._runner(asking, body)
        units = units_of(parse_statements(body, asking.http.headers.get("Content-Type", "")))
        if "Idempotency-Key" not in asking.http.headers:
            return _tell(asking, runner.run(units, tables=tables))
        once = Repeatable(asking.node, asking.user, asking.http, body)

        def keep(connection: Any, answers: list[StatementOutcome]) -> None:
            once.keep(connection, encode(_answer_of(asking, answers)))

        try:
            return _tell(asking, runner.transact(units, once.look, keep))
        except AnsweredBefore as before:
            response = _indexed(asking, json.loads(before.args[0]))
            response["Idempotency-Replayed"] = "true"
            return response
        except CommitOutcomeUnknown as error:
            return _try_again(f"{logged('outcome unknown: send it again with the same key', error)}\n")

    def _queue(self, asking: ApiRequest) -> HttpResponse:
        body = read_body(asking.http)
        asked = parse_statements(body, asking.http.headers.get("Content-Type", ""), may_be_empty=asking.options.wait)
        try:
            runner = self._runner(asking, body)
            runner.queue(units_of(asked))
        except InternalTimeoutError:
            return _plain(408, "queue wait timeout\n")
        except Refused as error:
            return _json({"results": [], "error": str(error)})
        with self._mutex:
            self._sequence += 1
            return _json({"results": [], "sequence_number": self._sequence})

    def _runner(self, asking: ApiRequest, body: bytes) -> RequestRunner:
        allowed = self._tables_of(asking.user)
        cached = CachedTables(self._alias)
        return RequestRunner(asking.node, self._numbers, asking.options, len(body), allowed=allowed, cached=cached)

    def _tables_of(self, user: str) -> AllowedTables:
        return ALL_TABLES if self._users.may(user, [CREDENTIALS]) else self._listed

    # ---- files

    def backup(self, asking: ApiRequest) -> HttpResponseBase:
        """Send the whole database. The copy is complete before the first byte is sent."""
        if "noleader" not in asking.query:
            asking.node.read_barrier(timeout=self._config.timeout)
        try:
            file = copy_of(asking.node, asking.query, self._tables_of(asking.user))
        except (OSError, NoSpace, OperationalError, apsw.Error) as error:
            return _plain(500, f"{logged('the backup failed', error)}\n")
        kind = "application/sql" if asking.query.get("fmt", "").lower() == "sql" else "application/octet-stream"
        # Under ASGI, GZipMiddleware would compress each block alone, of which some clients keep only the first.
        response = FileResponse(file, content_type=kind, headers={"Content-Encoding": "identity"})
        if isinstance(asking.http, ASGIRequest):  # there, Django would read a plain file into memory first
            response.streaming_content = _blocks(file)
        return response

    def load(self, asking: ApiRequest) -> HttpResponse:
        """Replace the whole content by a SQLite file, or run a dump."""
        if self._backups is None:
            return _plain(403, "loading is off: start the server with --allow-load BACKUP_DIRECTORY\n")
        body = Body(asking.http).unpacked()
        begun = body.read(len(MAGIC))
        try:
            if begun != MAGIC:
                return self._load_text(asking, begun + read_rest(body))
            load_file(self._alias, asking.node, begun, body, self._backups)
        except Refused as error:
            return _json({"results": [failure(error, asking.options)]})
        except (RestoreFailed, BackupFailed, NoSpace, OSError) as error:
            return _json({"results": [failure(Refused(logged("the file was not loaded", error)), asking.options)]})
        return _json({"results": []})

    def _load_text(self, asking: ApiRequest, body: bytes) -> HttpResponse:
        script = read_script(asking.node, body)
        if not script.statements:
            if not body.strip():
                raise BadRequest("no statements")
            return _json({"results": [{}]})
        return _tell(asking, self._runner(asking, body).load(script)[-1:])

    # ---- keys

    def keys(self, asking: ApiRequest) -> HttpResponse:
        """Answer a request for keys, after checking the namespace's permissions."""
        method = str(asking.http.method)
        path = asking.path.removeprefix(KEYS)
        needed = "keys-read" if method == "GET" else "keys-write"
        namespace = path.partition("/")[0]
        if not any(self._users.may(asking.user, [each]) for each in (needed, f"{needed}:{namespace}")):
            return _plain(401, "")
        try:
            body = read_body(asking.http)
            once = None
            if method == "GET":
                catch_up(asking.node, asking.options, self._config.timeout)
            elif "Idempotency-Key" in asking.http.headers:
                once = Repeatable(asking.node, asking.user, asking.http, body)
            return answer_key(self._alias, path, asking.http, body, asking.options.ttl, once=once)
        except CommitOutcomeUnknown as error:  # here, clients go by the status alone
            return _plain(504, f"{explain(error)}\n")

    # ---- the node

    def readyz(self, asking: ApiRequest) -> HttpResponse:
        timeout = min(asking.options.timeout or self._config.timeout, MAX_WAIT_SECONDS)
        ready, text = readiness(asking.node, asking.query, timeout)
        return _plain(200 if ready else 503, text)

    def nodes(self, asking: ApiRequest) -> HttpResponse:
        members = [member for member in self._members(asking) if member["voter"] or "nonvoters" in asking.query]
        new = asking.query.get("ver") == "2"
        return _json({"nodes": members} if new else {member["id"]: member for member in members}, asking.options)

    def leader(self, asking: ApiRequest) -> HttpResponse:
        found = next((member for member in self._members(asking) if member["leader"]), None)
        return _plain(503, "leader not found\n") if found is None else _json(found, asking.options)

    def status(self, asking: ApiRequest) -> HttpResponse:
        """Report the node's status, or with `key=` a part of it."""
        told: Any = status_of(asking.node.status(), asking.url, self._members(asking), sequence=self._sequence)
        for name in filter(None, asking.query.get("key", "").split(".")):
            if not isinstance(told, dict) or name not in told:
                return _plain(404, "")
            told = told[name]
        return _json(told, asking.options)

    def _members(self, asking: ApiRequest) -> list[dict[str, Any]]:
        return members_of(asking.node.status(), asking.url, urls_of(asking.node, self.advertised, asking.url))


def _tell(asking: ApiRequest, told: list[StatementOutcome]) -> HttpResponse:
    return _indexed(asking, _answer_of(asking, told))


def _answer_of(asking: ApiRequest, told: list[StatementOutcome]) -> dict[str, Any]:
    answer: dict[str, Any] = {"results": [result_of(each, asking.options) for each in told]}
    if asking.options.timings:
        answer["time"] = max(monotonic() - asking.began, 1e-9)
    return answer


def _indexed(asking: ApiRequest, answer: dict[str, Any]) -> HttpResponse:
    """Build the response after the statements are committed, so that the reported log index includes them."""
    if asking.options.raft_index:
        with suppress(*OUTAGES):  # status 503 would say that nothing was written
            answer["raft_index"] = asking.node.applied_index()
    return _json(answer, asking.options)


async def _blocks(file: IO[bytes]) -> AsyncIterator[bytes]:
    while block := await asyncio.to_thread(file.read, MIB):
        yield block


def _plain(status: int, text: str) -> HttpResponse:
    return HttpResponse(text, status=status, content_type=PLAIN)


def _try_again(text: str) -> HttpResponse:
    return HttpResponse(text, status=503, headers={"Content-Type": PLAIN, "Retry-After": "1"})


def _json(value: Any, options: Options | None = None) -> HttpResponse:
    pieces = encode_in_pieces(value, pretty=options is not None and options.pretty)
    if sum(map(len, pieces)) <= MIB:
        return HttpResponse(b"".join(pieces), content_type=JSON)
    response = _ResponseInPieces(content_type=JSON)
    response.writelines(pieces)
    return response


class _ResponseInPieces(HttpResponse):
    """A response that copies each piece only when it is sent. Joining the pieces would double their memory."""

    def make_bytes(self, value: Any) -> Any:
        return value if isinstance(value, mmap) else super().make_bytes(value)

    def __iter__(self) -> Iterator[bytes]:
        return map(bytes, super().__iter__())


class Route(NamedTuple):
    """The methods, permissions and handler of the paths that begin with ``path``."""

    path: str
    methods: tuple[str, ...]
    permissions: tuple[str, ...]
    answer: Callable[[Api, ApiRequest], HttpResponseBase]


KEYS = "/keys/"
ROUTES = (
    Route(KEYS, ("GET", "PUT", "POST", "DELETE"), (), Api.keys),
    Route("/db/execute", ("POST",), ("execute",), Api.execute),
    Route("/db/query", ("GET", "POST"), ("query",), Api.query),
    Route("/db/request", ("POST",), ("query", "execute"), Api.request),
    Route("/db/load", ("POST",), ("load",), Api.load),
    Route("/db/backup", ("GET",), ("backup",), Api.backup),
    Route("/status", ("GET",), ("status",), Api.status),
    Route("/nodes", ("GET",), ("status",), Api.nodes),
    Route("/leader", ("GET",), ("leader-ops",), Api.leader),
    Route("/readyz", ("GET",), ("ready",), Api.readyz),
)
