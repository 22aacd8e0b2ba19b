"""Creates a cluster's CA and the certificates of its members, for ``manage.py raft cert``."""

from __future__ import annotations

import datetime
import ipaddress
import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from django.core.management.base import CommandError

from django_raftsqlite.core.common import files
from django_raftsqlite.core.common.addresses import parse_address

if TYPE_CHECKING:
    from cryptography import x509
    from cryptography.hazmat.primitives.asymmetric import ec

    _Authority = tuple[x509.Certificate, ec.EllipticCurvePrivateKey]

AUTHORITY_DAYS = 3650
MEMBER_DAYS = 730
_EARLIER = datetime.timedelta(minutes=10)
"""The time by which certificates are backdated, because the members' clocks differ."""


def require_cryptography() -> None:
    """Raise CommandError unless the extra is installed."""
    try:
        import cryptography  # noqa: F401, PLC0415 - an extra
    except ImportError:
        raise CommandError("this needs cryptography: pip install 'cryptography>=42'") from None


def file_stem(host: str) -> str:
    """Return the name of a host's files, without their suffix. An IPv6 address loses its colons."""
    return host.replace(":", "-")


def init_authority(folder: Path, name: str, days: int) -> str:
    """Make ``authority.pem`` and ``authority.key`` in a folder, which is made if need be. Replaces nothing."""
    if not 1 <= len(name) <= 64 or not name.isprintable():
        raise CommandError(f"the name of a CA must have 1 to 64 characters, not {name!r:.80}")
    _write_pair(folder, "authority", *_make_pair(name, days))
    return (
        f'{folder / "authority.pem"} goes to every member (OPTIONS["tls"]["authority"]).\n'
        f"{folder / 'authority.key'} goes to none: anyone who has it can create members. Keep it offline."
    )


def issue_certificate(folder: Path, hosts: list[str], days: int, out: Path) -> str:
    """Make the certificate of a member, signed by the authority in ``folder``. Replaces nothing."""
    names = list(dict.fromkeys(_host(each) for each in hosts))
    stem = file_stem(names[0])
    _write_pair(out, stem, *_make_pair("django-raftsqlite member", days, names, _load_authority(folder)))
    return f"{out / stem}.pem and {out / stem}.key go to the member on {' alias '.join(names)}, and nowhere else."


def _host(text: str) -> str:
    """Return a host as a certificate names it. A port is not part of it, and dropped."""
    with suppress(ValueError):
        return str(ipaddress.ip_address(text.strip("[]")))
    parsed = parse_address(text if ":" in text else f"{text}:1")
    if isinstance(parsed, str):
        raise CommandError(f"{text!r} is not a host: {parsed}")
    try:
        return str(ipaddress.ip_address(parsed[0]))
    except ValueError:
        return parsed[0].lower()


def _general_name(host: str) -> x509.GeneralName:
    from cryptography import x509  # noqa: PLC0415

    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def _make_pair(
    name: str, days: int, hosts: Sequence[str] = (), issuer: _Authority | None = None
) -> tuple[bytes, bytes]:
    """Return a new key and its certificate as PEM: a member's on ``hosts``, or without an ``issuer`` a CA's."""
    from cryptography import x509  # noqa: PLC0415
    from cryptography.hazmat.primitives import hashes, serialization  # noqa: PLC0415
    from cryptography.hazmat.primitives.asymmetric import ec  # noqa: PLC0415
    from cryptography.x509.oid import ExtendedKeyUsageOID  # noqa: PLC0415

    key = ec.generate_private_key(ec.SECP256R1())
    authority, signer = issuer or (None, key)
    is_ca = authority is None
    usage = x509.KeyUsage(
        digital_signature=not is_ca,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )
    subject = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, name)])
    now = datetime.datetime.now(datetime.UTC)
    until = now + datetime.timedelta(days=days)
    if authority is not None and until > authority.not_valid_after_utc:
        until = authority.not_valid_after_utc
    if until <= now:
        raise CommandError(f"the CA has expired ({until:%Y-%m-%d}): create a new one in another directory")
    builder = (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(subject if authority is None else authority.subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _EARLIER)
        .not_valid_after(until)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
        # While a new authority replaces an old one of the same name, this key id tells the two apart.
        .add_extension(x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False)
        .add_extension(x509.BasicConstraints(ca=is_ca, path_length=0 if is_ca else None), critical=True)
        .add_extension(usage, critical=True)
    )
    if not is_ca:  # A member is dialled by some of the others, and dials the rest.
        purposes = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        builder = builder.add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
        builder = builder.add_extension(x509.SubjectAlternativeName(map(_general_name, hosts)), critical=False)
    encoding = serialization.Encoding.PEM
    private = key.private_bytes(encoding, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return private, builder.sign(signer, hashes.SHA256()).public_bytes(encoding)


def _load_authority(folder: Path) -> _Authority:
    from cryptography import x509  # noqa: PLC0415
    from cryptography.hazmat.primitives import serialization  # noqa: PLC0415
    from cryptography.hazmat.primitives.asymmetric import ec  # noqa: PLC0415

    path = folder / "authority.pem"
    key_path = folder / "authority.key"
    for each in (path, key_path):
        if not each.is_file():
            raise CommandError(f"there is no {each}: create a CA with raft cert init, or name its --dir")
    try:
        certificate = x509.load_pem_x509_certificate(path.read_bytes())
        key = serialization.load_pem_private_key(key_path.read_bytes(), password=None)
    except (ValueError, TypeError) as error:
        raise CommandError(f"{path} and {key_path} cannot be read: {error}") from error
    if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != certificate.public_key():
        raise CommandError(f"{key_path} is not the key of {path}, as raft cert init creates them")
    return certificate, key


def _write_pair(folder: Path, stem: str, private: bytes, certificate: bytes) -> None:
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    paths = folder / f"{stem}.key", folder / f"{stem}.pem"
    for path in paths:
        if path.exists():
            raise CommandError(
                f"{path} already exists, and is never overwritten: remove it, or name another directory"
            )
    _create(paths[0], private, 0o600)
    try:
        _create(paths[1], certificate, 0o644)
    except OSError:
        paths[0].unlink()
        raise


def _create(path: Path, data: bytes, mode: int) -> None:
    with os.fdopen(files.create(path, mode), "wb") as file:
        file.write(data)
