"""A member's TLS contexts, which are replaced when the certificate files change."""

from __future__ import annotations

import logging
import ssl
from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from ...common.addresses import split_address
from ...common.decoding import NotUtf8, decode
from ..config import RaftConfig
from .handshake import Certificate

logger = logging.getLogger("django_raftsqlite.raft")

CHECK_INTERVAL_SECONDS = 1.0
RETRY_INTERVAL_SECONDS = 30.0
"""The interval at which rejected TLS files are loaded again, even if the files have not changed.

A certificate that was not valid yet may have become valid meanwhile.
"""
_NO_CHECK_TIME = 0x200000
"""OpenSSL's X509_V_FLAG_NO_CHECK_TIME, for which the ssl module has no name."""
_FLIGHTS = 4
"""The most rounds of messages in the TLS handshake that :func:`_presented` performs in memory."""


class Certificates:
    """The TLS contexts for new connections, which are None without TLS. Open connections keep the old contexts.

    ``expires`` is the Unix time at which the certificate in use expires, if known. ``problem`` says why changed files
    are not in use. The object belongs to the loop thread, but any thread may read both attributes. The constructor
    raises OSError if the files cannot be used.
    """

    def __init__(self, config: RaftConfig) -> None:
        self._config = config
        self._paths = [path for path in (config.certificate, config.key, *config.authority) if path is not None]
        self._in_use = self._seen = self._stamps()
        self._check_at = self._retry_at = 0.0
        self.server = tls_context(config, server=True)
        self.client = tls_context(config, server=False)
        self.problem: str | None = None
        self.expires: float | None = None
        with suppress(OSError, ValueError):  # the peers validate the certificate, and log any refusal
            self.expires = _expiry(_presented(config, self.server, _ignoring_dates(config)))

    def refresh(self, now: float) -> None:
        """Reload the TLS files if they have changed and are valid together. ``now`` is monotonic time.

        Otherwise the old contexts stay in use. That is normal for a moment during a renewal, when the certificate has
        been replaced but the key has not.
        """
        if self.server is None or now < self._check_at:
            return
        self._check_at = now + CHECK_INTERVAL_SECONDS
        stamps = self._stamps()
        if stamps == self._in_use:
            self._seen = stamps
            self.problem = None
        elif stamps != self._seen or now >= self._retry_at:
            self._seen = stamps
            self._retry_at = now + RETRY_INTERVAL_SECONDS
            try:
                self._load()
            except (OSError, ValueError) as error:
                if str(error) != self.problem:
                    logger.warning("The changed TLS files are not used: %s", error)
                self.problem = str(error)
            else:
                self._in_use = stamps
                self.problem = None
                logger.info("New connections use the changed TLS files")

    def _load(self) -> None:
        config = self._config
        server = tls_context(config, server=True)
        client = tls_context(config, server=False)
        presented = _presented(config, server, client)
        host, _ = split_address(config.address)
        if not Certificate.from_ssl(presented).covers(host):
            raise ValueError(f"{config.certificate} does not name {host}")
        self.expires = _expiry(presented)
        self.server = server
        self.client = client

    def _stamps(self) -> list[tuple[int, ...] | None]:
        return [_stamp(path) for path in self._paths]


def _stamp(path: Path) -> tuple[int, ...] | None:
    """Return a value that changes when the file is written, replaced, or given another owner or mode."""
    try:
        stat = path.stat()
    except OSError:
        return None
    return stat.st_ino, stat.st_size, stat.st_mtime_ns, stat.st_ctime_ns


def _ignoring_dates(config: RaftConfig) -> ssl.SSLContext | None:
    context = tls_context(config, server=False)
    if context is not None:
        context.verify_flags |= _NO_CHECK_TIME
    return context


def _presented(config: RaftConfig, server: ssl.SSLContext | None, client: ssl.SSLContext | None) -> Mapping[str, Any]:
    """Perform a TLS handshake in memory, and return this member's certificate as a peer would see it.

    Raises ValueError if the client side refuses the certificate.
    """
    if server is None or client is None:
        raise ValueError("there is no certificate")
    there = ssl.MemoryBIO()
    back = ssl.MemoryBIO()
    dialling = client.wrap_bio(back, there, server_hostname=split_address(config.address)[0])
    accepting = server.wrap_bio(there, back, server_side=True)
    try:
        for _ in range(_FLIGHTS):
            with suppress(ssl.SSLWantReadError):
                dialling.do_handshake()
                return dialling.getpeercert() or {}
            with suppress(ssl.SSLWantReadError):
                accepting.do_handshake()
    except ssl.SSLError as error:
        raise ValueError(f"members would refuse {config.certificate}: {error}") from error
    raise ValueError(f"no TLS connection can be made with {config.certificate}")


def _expiry(certificate: Mapping[str, Any]) -> float:
    return float(ssl.cert_time_to_seconds(certificate["notAfter"]))


def tls_context(config: RaftConfig, *, server: bool) -> ssl.SSLContext | None:
    """Return the TLS context for one side of a connection between members, or None without TLS.

    Raises an OSError that names the files.
    """
    if config.certificate is None or config.key is None or not config.authority:
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    try:
        # Trust only the cluster's authorities. The machine's trust store would accept any web site's certificate.
        for authority in config.authority:
            context.load_verify_locations(authority)
        # Without a password, OpenSSL would prompt on the terminal for an encrypted key, and block the node.
        context.load_cert_chain(config.certificate, config.key, password="")
    except OSError as error:
        authorities = " and ".join(map(str, config.authority))
        files = f"certificate {config.certificate}, key {config.key}, CA {authorities}"
        cause = _unreadable([*config.authority, config.certificate, config.key]) or error
        raise OSError(error.errno, f"the TLS files cannot be used ({files}): {cause}") from error
    return context


def _unreadable(paths: Iterable[Path]) -> str | None:
    """Say which of the PEM files cannot be read as text, and why. OpenSSL's errors tell neither."""
    for path in paths:
        try:
            decode(path.read_bytes())
        except OSError as error:
            return str(error)
        except NotUtf8 as error:
            return f"{path} is no PEM file: {error}"
    return None
