"""``dns://name:port`` and ``dns+srv://name``: members that are looked up, as text of the settings and as look-ups."""

from __future__ import annotations

import importlib.util
import ipaddress
import socket
from collections.abc import Callable
from dataclasses import dataclass
from urllib.parse import parse_qsl, urlsplit

from ...core.common.addresses import is_loopback, parse_address, split_address, with_port
from ...core.common.wording import suggest

SCHEMES = ("dns://", "dns+srv://")
SECONDS = 3.0
"""How long one look-up of SRV records may take."""
MOST = 64
"""Members of one group."""
_DNS_PORT = 53
_ADDRESSES = '"dns://raft.example.org:7100?expect=3"'
_SERVICES = '"dns+srv://_raft._tcp.example.org?expect=3"'


class LookupFailed(Exception):
    """There was no answer, or none that is of use. The text says which."""


class Misspelt(Exception):
    """A setting is wrong. The first argument says how, and the second what to write."""


@dataclass(frozen=True, slots=True)
class Addresses:
    """The IP addresses that a name has (A records, or AAAA where ``version`` is 6), as members on one port."""

    name: str
    port: int
    version: int

    def __call__(self) -> frozenset[str]:
        """Raises LookupFailed."""
        family = socket.AF_INET6 if self.version == 6 else socket.AF_INET
        try:
            infos = socket.getaddrinfo(self.name, self.port, family, socket.SOCK_STREAM)
        except OSError as error:
            raise LookupFailed(f"{self.name} was not found: {error.strerror or error}") from error
        return frozenset(with_port(str(info[4][0]), self.port) for info in infos)


@dataclass(frozen=True, slots=True)
class Services:
    """The hosts and ports of a name's SRV records. ``server`` is the name server to ask, by default the machine's."""

    name: str
    server: tuple[str, int] | None = None

    def __call__(self) -> frozenset[str]:
        """Raises LookupFailed."""
        import dns.exception  # noqa: PLC0415 - an extra
        import dns.resolver  # noqa: PLC0415

        try:
            resolver = dns.resolver.Resolver(configure=self.server is None)
            if self.server is not None:
                resolver.nameservers = [self.server[0]]
                resolver.port = self.server[1]
            records = resolver.resolve(self.name, "SRV", lifetime=SECONDS, search=False)
        except (dns.exception.DNSException, OSError) as error:
            raise LookupFailed(f"{self.name} was not found: {error}") from error
        return frozenset(f"{record.target.to_text(omit_final_dot=True).lower()}:{record.port}" for record in records)


@dataclass(frozen=True, slots=True)
class Discovery:
    """A :class:`~django_raftsqlite.core.node.api.Discovery`: ``find`` looks up ``url``.

    ``local``: there is no TLS, so only this machine's addresses are used.
    """

    option: str
    url: str
    find: Callable[[], frozenset[str]]
    expect: int | None
    local: bool

    def __str__(self) -> str:
        return f'OPTIONS["{self.option}"] = "{self.url}"'

    def look(self) -> frozenset[str]:
        """Raises LookupFailed."""
        found = self.find()
        if len(found) > MOST:
            raise LookupFailed(f"it names {len(found)} nodes; a cluster has {MOST} at most")
        for address in sorted(found):
            parsed = parse_address(address)
            if isinstance(parsed, str):
                raise LookupFailed(f"it names {address!r}: {parsed}")
            if self.local and not is_loopback(parsed[0]):
                raise LookupFailed(
                    f'it names {address}, which is not on a loopback address, and OPTIONS["tls"] is missing'
                )
        return found


def is_url(value: object) -> bool:
    """Return whether a setting asks for a look-up."""
    return isinstance(value, str) and "://" in value


def parse(option: str, url: str, node: str, *, tls: bool) -> Discovery:
    """Parse ``url``, given as ``OPTIONS[option]`` ("peers" or "join") of the node with the address ``node``.

    Raises Misspelt.
    """
    example = f"Write {_SERVICES} or {_ADDRESSES}."
    if option == "join":
        example = example.replace("?expect=3", "")
    if not url.startswith(SCHEMES):
        raise Misspelt(f"is {url!r}.", example)
    try:
        parts = urlsplit(url)
        query = parse_qsl(parts.query, keep_blank_values=True, strict_parsing=bool(parts.query))
    except ValueError as error:
        raise Misspelt(f"is {url!r}: {error}.", example) from error
    if parts.path or parts.fragment or not parts.netloc:
        raise Misspelt(f"is {url!r}: it must have a DNS name, and no path or fragment.", example)
    known = ("expect", "server") if parts.scheme == "dns+srv" else ("expect",)
    for key, _ in query:
        if key not in known or len(dict(query)) < len(query):
            raise Misspelt(f"is {url!r}: {key!r} is unknown or repeated.{suggest(key, known)}", example)
    parameters = dict(query)
    expect = _expect(option, url, parameters.get("expect"))
    find: Callable[[], frozenset[str]]
    if parts.scheme == "dns":
        find = _addresses(url, parts.netloc, node, example)
    else:
        find = _services(url, parts.netloc, node, parameters.get("server"), example)
    return Discovery(option, url, find, expect, local=not tls)


def _expect(option: str, url: str, text: str | None) -> int | None:
    if option == "join":
        if text is not None:
            raise Misspelt(f"is {url!r}: a node that joins does not found a cluster.", 'Leave "expect" out.')
        return None
    advice = (
        f"Write how many nodes found the cluster together, from 2 to {MOST}, such as {url.partition('?')[0]!r} with "
        '"?expect=3" at its end. Keep that number when you add members later. For a standalone node, leave "peers" '
        "out."
    )
    if text is None:
        raise Misspelt(
            f'is {url!r} without "expect": a node that finds only some of the members, or only itself, could mistake '
            "them for the whole cluster.",
            advice,
        )
    if not text.isascii() or not text.isdigit() or not 2 <= int(text[:9]) <= MOST:
        raise Misspelt(f"is {url!r}: expect is {text!r}.", advice)
    return int(text)


def _addresses(url: str, place: str, node: str, example: str) -> Addresses:
    parsed = parse_address(place)
    if isinstance(parsed, str):
        raise Misspelt(f"is {url!r}: {parsed}.", example)
    name, port = parsed
    if _ip(name) is not None:
        raise Misspelt(f"is {url!r}: {name} is an IP address, so there is nothing to look up.", example)
    host, own_port = split_address(node)
    own = _ip(host)
    if own is None:
        raise Misspelt(
            f'is {url!r}, and "node" is {node!r}: A and AAAA records contain only IP addresses, and members are '
            "identified by their exact addresses.",
            f"Write {example.split()[1]} (SRV records contain names), or an IP address as node, if it stays the "
            "same.",
        )
    text = with_port(str(own), port)
    if own_port != port or node != text:
        raise Misspelt(
            f'is {url!r}, and "node" is {node!r}: all members must use the port {port}, and their addresses must be '
            "spelled as in DNS.",
            f"Write {text!r} as node, or another port here.",
        )
    return Addresses(name, port, own.version)


def _services(url: str, name: str, node: str, server: str | None, example: str) -> Services:
    if ":" in name:
        raise Misspelt(f"is {url!r}: SRV records contain the ports, so leave the port out.", example)
    fault = parse_address(f"{name}:1")
    if isinstance(fault, str):
        raise Misspelt(f"is {url!r}: {fault}.", example)
    host, _ = split_address(node)
    if host != host.lower().rstrip("."):
        raise Misspelt(
            f'is {url!r}, and "node" is {node!r}: members are identified by their exact addresses, and names from '
            "DNS are lowercase, without a dot at the end.",
            f"Write {node.replace(host, host.lower().rstrip('.'))!r} as node.",
        )
    if importlib.util.find_spec("dns") is None:
        raise Misspelt(
            f"is {url!r}, and dnspython, which looks up SRV records, is not installed.",
            'Write: pip install "dnspython>=2.7,<3"',
        )
    return Services(name, None if server is None else _server(url, server))


def _server(url: str, text: str) -> tuple[str, int]:
    address = _ip(text.strip("[]"))
    if address is not None:
        return str(address), _DNS_PORT
    parsed = parse_address(text)
    if isinstance(parsed, str) or _ip(parsed[0]) is None:
        raise Misspelt(f"is {url!r}: server is {text!r}.", 'Write its IP address, such as "server=127.0.0.1:8600".')
    return parsed


def _ip(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None
