"""Refuses cross-site requests, with which a web page could reach private addresses through a visitor's browser."""

from __future__ import annotations

from ipaddress import ip_address

from django.conf import settings
from django.http import HttpRequest
from django.http.request import split_domain_port, validate_host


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
