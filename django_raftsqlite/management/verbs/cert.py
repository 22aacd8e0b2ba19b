"""``manage.py raft cert`` creates an authority, and certificates for the members."""

from __future__ import annotations

from pathlib import Path

from django.core.management.base import CommandError

from ..arguments import Verbs
from ..context import Context, command_errors
from ..init.certificates import AUTHORITY_DAYS, MEMBER_DAYS, init_authority, issue_certificate, require_cryptography


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser("cert", help="create a certificate authority (CA), and certificates for the members")
    deeds = parser.add_subparsers(dest="deed", required=True, metavar="init|issue")
    init = deeds.add_parser(
        "init", help="create a CA: authority.pem goes to all members, authority.key stays private"
    )
    init.add_argument("--name", default="django-raftsqlite", help="the name of the CA; default: %(default)s")
    issue = deeds.add_parser("issue", help="create a certificate for a member: HOST.pem and HOST.key")
    issue.add_argument(
        "hosts",
        nargs="+",
        metavar="HOST",
        help='the host in the member\'s "node", a name or an IP address; name all of them if it has several',
    )
    for deed, days in ((init, AUTHORITY_DAYS), (issue, MEMBER_DAYS)):
        deed.add_argument(
            "--dir", default=".", metavar="DIR", help="the directory of the CA; default: the current directory"
        )
        deed.add_argument("--days", type=int, default=days, help="how long it is valid; default: %(default)s")
    issue.add_argument("--out", metavar="DIR", help="where the member's files go; default: the same as --dir")


def run(context: Context) -> None:
    """Create the files. This reads no settings, since those may name files that do not exist yet."""
    options = context.options
    require_cryptography()
    folder = Path(options["dir"])
    days = options["days"]
    if not 1 <= days <= AUTHORITY_DAYS * 10:
        raise CommandError(f"--days {days} must be from 1 to {AUTHORITY_DAYS * 10}")
    with command_errors(OSError):
        if options["deed"] == "init":
            done = init_authority(folder, options["name"], days)
        else:
            done = issue_certificate(folder, options["hosts"], days, Path(options["out"] or folder))
    context.write(done)
