"""``manage.py raft http`` serves rqlite's HTTP API, for programs in any language."""

from __future__ import annotations

import dataclasses
import signal
import sys
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError

from ...backend.web.http_tables import SETTING
from ...core.common.addresses import is_loopback, parse_address, with_port
from ...core.exceptions import OperationalError
from ...core.node.registry import open_node
from ..arguments import Verbs, add_database
from ..context import Context

NO_USERS = (
    "--users FILE is missing. Without a login, every user of this machine could read and change the database. Write "
    '[{"username": "eva", "password": "A SECRET", "perms": ["all"]}] into users.json, run `chmod 600 users.json`, '
    "and add --users users.json"
)


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser("http", help="serve rqlite's HTTP API, until SIGTERM or SIGINT")
    parser.add_argument(
        "--bind", default="127.0.0.1:4001", metavar="HOST:PORT", help="where to listen; default: 127.0.0.1:4001"
    )
    parser.add_argument(
        "--advertise",
        metavar="URL",
        help="where clients reach this server, as /nodes reports it on every member; default: the --bind address",
    )
    parser.add_argument("--users", metavar="FILE", help="users and permissions, in rqlite's -auth format; required")
    parser.add_argument(
        "--allow-load",
        metavar="DIRECTORY",
        help="let clients replace the database through /db/load; a backup goes into this directory first",
    )
    add_database(parser)


def run(context: Context) -> None:
    from ...http.addresses import Advertised, advertising  # noqa: PLC0415 - no other verb needs them
    from ...http.api import Api  # noqa: PLC0415
    from ...http.users import Users, UsersFault  # noqa: PLC0415
    from ...http.wsgi import make_server  # noqa: PLC0415

    alias = context.alias
    config = context.config
    options = context.options
    host, port = _address(options["bind"])
    given = None if options["advertise"] is None else _url(options["advertise"])
    backups = None if options["allow_load"] is None else Path(options["allow_load"]).absolute()
    if backups is not None and not backups.is_dir():
        raise CommandError(f"--allow-load: there is no directory {backups}")
    if options["users"] is None:
        raise CommandError(NO_USERS)
    config = dataclasses.replace(config, reluctant=False)
    try:
        users = Users(Path(options["users"]))
        api = Api(alias, config, users, backups)
        open_node(config).backend()
        server = make_server(api, host, port, loads=backups is not None)
    except ImportError as error:
        raise CommandError('waitress is not installed: pip install "waitress>=3.0.1"') from error
    except (OSError, ValueError) as error:  # the latter: waitress cannot resolve the host
        raise CommandError(f"--bind {options['bind']}: {error}") from error
    except (UsersFault, ImproperlyConfigured, OperationalError) as error:
        raise CommandError(str(error)) from error
    _warn_of_users_without_tables(context, users.limited())
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: sys.exit())  # which the server's run() takes for the wish to end
    url = given or _default_url(host, _listening(server)[0][1], config.address)
    api.advertised = None if url is None else Advertised(url, given is not None)
    with advertising(config, url):
        serving = f"serving {alias} at {', '.join(f'http://{with_port(*each)}' for each in _listening(server))}"
        context.write(serving)
        context.notify(f"READY=1\nSTATUS={serving}")
        server.run()


def _warn_of_users_without_tables(context: Context, limited: list[str]) -> None:
    if limited and not hasattr(settings, SETTING):
        context.warn(
            f"{SETTING} is not set, so these users can use no table: {', '.join(limited)}. List their tables, as in "
            f'{SETTING} = ["shop_product"], or give them the permission "credentials"'
        )


def _listening(server: Any) -> list[tuple[str, int]]:
    """Return the server's hosts and ports. A name such as localhost may stand for several."""
    return getattr(server, "effective_listen", None) or [(server.effective_host, server.effective_port)]


def _default_url(host: str, port: int, member: str) -> str | None:
    """Return where other members' clients reach a server that listens there, or None if they cannot."""
    machine = urlsplit(f"//{member}").hostname or member
    if is_loopback(host) and not is_loopback(machine):
        return None
    return "http://" + with_port(machine if host in {"0.0.0.0", "::", "*"} else host, port)  # noqa: S104 - only compared


def _url(text: str) -> str:
    """Return the value of --advertise as clients expect it. Raises CommandError."""
    url = (text if "://" in text else f"http://{text}").rstrip("/")
    try:
        parts = urlsplit(url)
        valid = parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError:
        valid = False
    if not valid or any(each in url for each in "@?# \t\r\n"):
        raise CommandError(f"--advertise {text}: write a URL without a password, such as https://db1.example.com")
    return url


def _address(text: str) -> tuple[str, int]:
    """Return the host and the port. Raises CommandError."""
    host, _, port = text.rpartition(":")
    host = host.strip("[]")
    fault = parse_address(text) if port != "0" else None
    if isinstance(fault, str) or not host:
        raise CommandError(f"--bind {text}: write HOST:PORT, such as 127.0.0.1:4001")
    return host, int(port)
