"""``"host:port"``, the identity of a node."""

from __future__ import annotations

import ipaddress
import re

_HOST_NAME = re.compile(r"(?!-)[A-Za-z0-9_-]{1,63}(?<!-)(\.(?!-)[A-Za-z0-9_-]{1,63}(?<!-))*\.?")


def parse_address(address: str) -> tuple[str, int] | str:
    """Return ``(host, port)``, without an IPv6 host's brackets. For a bad address, return a text that says why."""
    host, colon, port = address.rpartition(":")
    if not colon or not port:
        return "it has no port"
    if not re.fullmatch("[0-9]{1,9}", port) or not 1 <= int(port) <= 65535:
        return f"{port!r} is not a port"
    fault = _host_fault(host)
    return fault or (host.strip("[]"), int(port))


def split_address(address: str) -> tuple[str, int]:
    """Return the host and port of an address that is already in use. Raises ValueError.

    This checks the host less strictly than :func:`parse_address`, which is for new addresses. An address that a
    running cluster has stored must stay readable, even if the rules for new addresses become stricter.
    """
    host, _, port = address.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    if not host or not port.isascii() or not port.isdigit() or not 0 < int(port) < 65536:
        raise ValueError(f"{address!r} is not an address of the form host:port")
    return host, int(port)


def with_port(host: str, port: int) -> str:
    """Return HOST:PORT, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def _host_fault(host: str) -> str | None:
    if not host:
        return "it has no host"
    if host.startswith("[") and host.endswith("]"):
        try:
            ipaddress.IPv6Address(host[1:-1])
        except ValueError:
            return f"{host[1:-1]!r} is not an IPv6 address"
        return None
    if ":" in host:
        return "an IPv6 host is written in brackets"
    return None if _HOST_NAME.fullmatch(host) else f"{host!r} is not a host name or IP address"


def is_loopback(host: str) -> bool:
    """Return whether ``host`` is a loopback address or ``localhost``. Any other name gives False."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host.lower().rstrip(".") == "localhost"
