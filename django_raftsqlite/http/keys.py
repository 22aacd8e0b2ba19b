"""``/keys/NAMESPACE/KEY``: the path names a key, and the body is its value.

Each header of a conditional request (RFC 9110, section 13) is obeyed or refused.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from django.db import DataError, Error, IntegrityError, connections, transaction
from django.http import HttpRequest, HttpResponse, JsonResponse

from ..backend.consistency import reads
from ..backend.retrying import retry
from ..errors import TransactionConflict
from ..keys import Entry, Namespace, from_json, to_json
from .parsing import BadRequest
from .repeated import AnsweredBefore, Repeatable

JSON = "application/json"
BYTES = "application/octet-stream"
MOST_KEYS = 50
"""The most keys that one request may read, since each value may have 1 MiB."""
ATTEMPTS = 20
"""How often a conditional write is tried, if the key changes between the check and the write."""

_BY_TAG = ("If-Match", "If-None-Match")
_OTHERS = ("If-Modified-Since", "If-Unmodified-Since", "If-Range")
_TAG = re.compile(r'(W/)?"([!#-~]*)"|(\d+|\*)', re.ASCII)


def answer_key(
    alias: str, path: str, request: HttpRequest, body: bytes, ttl: float | None, *, once: Repeatable | None
) -> HttpResponse:
    """Read, write, increment or remove a key, or list keys. Reads are local: the caller has caught up.

    Raises BadRequest, and the driver's errors.
    """
    name, _, key = path.partition("/")
    if not name or (not key and request.method not in {"GET", "PUT"}):
        raise BadRequest("the path must be /keys/NAMESPACE/KEY")
    refuse_conditions(request.headers, has_etag=bool(key) and request.method != "POST")
    try:
        namespace = Namespace(name, using=alias)
        if request.method == "GET":
            with reads("local", using=alias):
                return _read(namespace, key, request)
        if request.method == "POST":
            return JsonResponse(namespace.incr(key, _step(request), ttl=ttl), safe=False)
        write = partial(_write, namespace, key, request, body, ttl)
        if once is None:
            return write()
        once.node.read_barrier(timeout=once.node.config.timeout)
        # A repetition that runs at the same time fails on the stored answer, and then finds it.
        return retry(ATTEMPTS, (TransactionConflict, IntegrityError), using=alias)(_write_once)(alias, once, write)
    except (DataError, TypeError, ValueError) as error:
        raise BadRequest(str(error)) from error
    except Error as error:
        raise (error.__cause__ or error) from None


def _read(namespace: Namespace, key: str, request: HttpRequest) -> HttpResponse:
    query = request.GET
    if not key and (keys := query.getlist("key")):
        if len(keys) > MOST_KEYS:
            raise BadRequest(f"a request may read {MOST_KEYS} keys at most, not {len(keys)}")
        return HttpResponse(to_json(namespace.get_many(keys)), content_type=JSON)
    if not key:
        return JsonResponse(namespace.keys(query.get("prefix", ""), after=query.get("after")), safe=False)
    entry = namespace.entry(key)
    failing = failing_condition(request.headers, entry.version if entry else None)
    if entry is None:
        return HttpResponse(status=404)
    if failing is not None:
        return HttpResponse(status=412 if failing == "If-Match" else 304, headers={"ETag": f'"{entry.version}"'})
    return _shown(entry)


def _write(namespace: Namespace, key: str, request: HttpRequest, body: bytes, ttl: float | None) -> HttpResponse:
    if not key:
        namespace.set_many(from_json(body), ttl=ttl)
        return HttpResponse(status=204)
    for _ in range(ATTEMPTS):
        version = None
        if any(name in request.headers for name in _BY_TAG):
            with reads("leader", using=namespace.using):
                entry = namespace.entry(key)
            if failing_condition(request.headers, entry.version if entry else None):
                return HttpResponse(status=412)
            version = entry.version if entry else 0
        if request.method == "PUT":
            value = _value(body, request.headers.get("Content-Type", ""))
            if written := namespace.set(key, value, ttl=ttl, version=version):
                return HttpResponse(status=204, headers={"ETag": f'"{written}"'})
        elif namespace.delete(key, version=version):
            return HttpResponse(status=204)
        elif not version:
            return HttpResponse(status=404)
    raise BadRequest(
        "nothing was written, since other clients keep changing the key: send the request again", status=409
    )


def _write_once(alias: str, once: Repeatable, write: Callable[[], HttpResponse]) -> HttpResponse:
    """Write in one transaction with the request's answer, which consists of its headers."""
    connection = connections[alias]
    with transaction.atomic(alias), connection.wrap_database_errors:
        try:
            once.look(connection.connection)
        except AnsweredBefore as before:
            return HttpResponse(status=204, headers={**json.loads(before.args[0]), "Idempotency-Replayed": "true"})
        if (response := write()).status_code < 300:
            once.keep(connection.connection, json.dumps(dict(response.headers)).encode())
        return response


def _step(request: HttpRequest) -> int:
    """Return the number to add to a counter."""
    try:
        return int(request.GET.dict()["incr"] or 1)
    except (KeyError, ValueError):
        raise BadRequest("use PUT to set a key, or POST with ?incr or ?incr=INTEGER to add to it") from None


def _value(body: bytes, kind: str) -> Any:
    """Decode the body by its content type; keep the bytes if they are not UTF-8."""
    kind = kind.partition(";")[0].strip().lower()
    if kind == JSON:
        try:
            return json.loads(body)
        except (ValueError, RecursionError) as error:
            raise BadRequest(f"the body is not valid JSON: {error}") from error
    try:
        return body if kind == BYTES else body.decode()
    except UnicodeDecodeError:
        return body


def _shown(entry: Entry) -> HttpResponse:
    value, version, ttl = entry
    if isinstance(value, str):
        response = HttpResponse(value, content_type="text/plain; charset=utf-8")
    elif isinstance(value, bytes):
        response = HttpResponse(value, content_type=BYTES)
    else:
        response = HttpResponse(json.dumps(value, ensure_ascii=False), content_type=JSON)
    response["ETag"] = f'"{version}"'
    response["Content-Encoding"] = "identity"  # compression would make the ETag weak, which If-Match never matches
    if ttl is not None:
        response["X-TTL"] = f"{ttl:.3f}"
    return response


def refuse_conditions(headers: Mapping[str, str], *, has_etag: bool) -> None:
    """Raise BadRequest for a condition that cannot be evaluated. Only a single key has an ETag."""
    for name in _OTHERS if has_etag else _BY_TAG + _OTHERS:
        if name in headers:
            raise BadRequest(
                f"{name} is not supported here: use If-Match or If-None-Match with GET, PUT or DELETE on a single key"
            )


def failing_condition(headers: Mapping[str, str], version: int | None) -> str | None:
    """Return the header whose condition is false for a key with this version, or for no key. Raises BadRequest."""
    current = set() if version is None else {"*", f'"{version}"'}
    matches = {name: bool(current & _tags(headers, name)) for name in _BY_TAG if name in headers}
    return next((name for name, found in matches.items() if found != (name == "If-Match")), None)


def _tags(headers: Mapping[str, str], name: str) -> set[str]:
    """Return a header's tags. A `*` stays a `*`, and weak tags count only in `If-None-Match`."""
    weak = name == "If-None-Match"
    found = [_TAG.fullmatch(part.strip()) for part in headers[name].split(",")]
    if not all(found):
        raise BadRequest(f'{name} must be *, or ETags of this key such as "4711"')
    return {"*" if tag[3] == "*" else f'"{tag[3] or tag[2]}"' for tag in found if tag and (weak or not tag[1])}
