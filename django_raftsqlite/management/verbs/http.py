"""``manage.py raft http`` serves rqlite's HTTP API, for programs in any language."""

from __future__ import annotations

import dataclasses
import signal
from pathlib import Path
from types import FrameType
from typing import Any

from django.core.management.base import CommandError

from ...common.addresses import is_loopback, parse_address
from ...exceptions import OperationalError
from ...node.registry import open_node
from ..arguments import Verbs, add_database
from ..context import Context


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser("http", help="serve rqlite's HTTP API, until SIGTERM or SIGINT")
    parser.add_argument(
        "--bind", default="127.0.0.1:4001", metavar="HOST:PORT", help="where to listen; default: 127.0.0.1:4001"
    )
    parser.add_argument(
        "--users", metavar="FILE", help="users and permissions, in rqlite's -auth format; default: no authentication"
    )
    parser.add_argument(
        "--allow-load",
        metavar="FOLDER",
        help="let clients replace the database through /db/load; a backup goes into this folder first",
    )
    add_database(parser)


def run(context: Context) -> None:
    """Serve until SIGTERM or SIGINT."""
    from ...http.api import Api  # noqa: PLC0415 - no other verb needs it
    from ...http.users import Users, UsersFault  # noqa: PLC0415
    from ...http.wsgi import make_server  # noqa: PLC0415

    alias, config, options = context.alias, context.config, context.options
    host, port = _address(options["bind"], alone=options["users"] is None)
    backups = None if options["allow_load"] is None else Path(options["allow_load"]).absolute()
    if backups is not None and not backups.is_dir():
        raise CommandError(f"--allow-load: there is no folder {backups}")
    config = dataclasses.replace(config, reluctant=False)
    try:
        api = Api(alias, config, None if options["users"] is None else Users(Path(options["users"])), backups)
        open_node(config).backend()
        server = make_server(api, host, port, loads=backups is not None)
    except ImportError as error:
        raise CommandError('waitress is not installed: pip install "django-raftsqlite[http]"') from error
    except (OSError, ValueError) as error:  # the latter: waitress cannot resolve the host
        raise CommandError(f"--bind {options['bind']}: {error}") from error
    except (UsersFault, OperationalError) as error:
        raise CommandError(str(error)) from error
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, _stop)
    context.ready(f"serving {alias} at {_shown(server)}")
    server.run()


def _shown(server: Any) -> str:
    """Return the server's addresses. A name such as localhost may stand for several."""
    listening = getattr(server, "effective_listen", None) or [(server.effective_host, server.effective_port)]
    return ", ".join(
        f"http://[{host}]:{port}" if ":" in host else f"http://{host}:{port}" for host, port in listening
    )


def _stop(_number: int, _frame: FrameType | None) -> None:
    raise SystemExit  # which the server's run() takes for the wish to end


def _address(text: str, *, alone: bool) -> tuple[str, int]:
    """Return the host and the port. With ``alone``, only a loopback address is accepted. Raises CommandError."""
    host, _, port = text.rpartition(":")
    host = host.strip("[]")
    fault = parse_address(text) if port != "0" else None
    if isinstance(fault, str) or not host:
        raise CommandError(f"--bind {text}: write HOST:PORT, such as 127.0.0.1:4001")
    if alone and not is_loopback(host):
        raise CommandError(
            f"--bind {text}: without --users FILE, anyone who can reach this port could read and change the"
            " database. Pass a users file, or bind to 127.0.0.1"
        )
    return host, int(port)
