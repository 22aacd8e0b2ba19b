"""``/keys/NAMESPACE/KEY``: one key to a path, and its value as the body, so that ``curl`` is all one needs."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from django.db import DataError, Error
from django.http import HttpRequest, HttpResponse, JsonResponse, QueryDict

from ..consistency import reads
from ..keys import Entry, Namespace, from_json, to_json
from .parsing import BadRequest

JSON = "application/json"
BYTES = "application/octet-stream"
MOST_KEYS = 50
"""That one request reads, since each may have a mebibyte."""


def answer_key(alias: str, path: str, request: HttpRequest, body: bytes, ttl: float | None) -> HttpResponse:
    """Read, write, increment or remove a key, or list keys. Reads are local: the caller has caught up.

    Raises BadRequest, and the driver's errors.
    """
    name, _, key = path.partition("/")
    if not name or (not key and request.method not in {"GET", "PUT"}):
        raise BadRequest("the path must be /keys/NAMESPACE/KEY")
    try:
        namespace = Namespace(name, using=alias)
        if request.method == "GET":
            with reads("local", using=alias):
                return _read(namespace, key, request.GET)
        if request.method == "POST":
            return JsonResponse(namespace.incr(key, _step(request), ttl=ttl), safe=False)
        return _write(namespace, key, request, body, ttl)
    except (DataError, TypeError, ValueError) as error:
        raise BadRequest(str(error)) from error
    except Error as error:
        raise (error.__cause__ or error) from None


def _read(namespace: Namespace, key: str, query: QueryDict) -> HttpResponse:
    if not key and (keys := query.getlist("key")):
        if len(keys) > MOST_KEYS:
            raise BadRequest(f"a request may read {MOST_KEYS} keys at most, not {len(keys)}")
        return HttpResponse(to_json(namespace.get_many(keys)), content_type=JSON)
    if not key:
        return JsonResponse(namespace.keys(query.get("prefix", ""), after=query.get("after", "")), safe=False)
    entry = namespace.entry(key)
    return HttpResponse(status=404) if entry is None else _shown(entry)


def _write(namespace: Namespace, key: str, request: HttpRequest, body: bytes, ttl: float | None) -> HttpResponse:
    version = _version(request.headers)
    if not key:
        if version is not None:
            raise BadRequest("If-Match and If-None-Match need a single key: /keys/NAMESPACE/KEY")
        namespace.set_many(from_json(body), ttl=ttl)
        return HttpResponse(status=204)
    if request.method == "DELETE":
        done: int | bool | None = namespace.delete(key, version=version)
    else:
        done = namespace.set(key, _value(body, request.headers.get("Content-Type", "")), ttl=ttl, version=version)
    if not done:
        return HttpResponse(status=404 if version is None else 412)
    return HttpResponse(status=204, headers={"ETag": f'"{done}"'} if request.method == "PUT" else {})


def _step(request: HttpRequest) -> int:
    """What a counter is to be increased by."""
    for header in ("Idempotency-Key", "If-Match", "If-None-Match"):
        if header in request.headers:
            raise BadRequest(f"{header} does not work with POST on a key: use PUT with If-Match")
    try:
        return int(request.GET.dict()["incr"] or 1)
    except (KeyError, ValueError):
        raise BadRequest("use PUT to set a key, or POST with ?incr or ?incr=INTEGER to add to it") from None


def _version(asked: Mapping[str, str]) -> int | None:
    """The version that the key is to have; 0: there is to be none."""
    if asked.get("If-None-Match", "").strip() == "*":
        return 0
    tag = asked.get("If-Match")
    if tag is None:
        return None
    digits = tag.strip().strip('"')
    if not (digits.isascii() and digits.isdigit() and 0 < int(digits) < 2**63):
        raise BadRequest("If-Match must be an ETag of this key")
    return int(digits)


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
    if ttl is not None:
        response["X-TTL"] = f"{ttl:.3f}"
    return response
