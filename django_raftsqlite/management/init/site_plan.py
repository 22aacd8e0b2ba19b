"""The plan of a site's machines, and the text of the files that ``raft init`` writes for it."""

from __future__ import annotations

import ipaddress
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from importlib.resources import files
from pathlib import Path

from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS

from ...backend.configuration.environment import environment_variable
from ...core.common.addresses import parse_address, with_port
from ..serve.served import CHECK_TIMEOUT_SECONDS, GRACE_SECONDS, NODE_STOP_SECONDS
from .certificates import file_stem

TEMPLATES = Path(__file__).with_name("init_templates")
STEPS = Path(str(files("django_raftsqlite.management") / "deploy_steps"))
RAFT_PORT = 7100
WEB_PORT = 8000
BODY_LIMIT = 101 * 2**20
STATIC_URL = "/static/"
BACKUP_KEY = "backups.age.key"
GITIGNORE = """# Commit this directory, except for the secrets. A deploy without them keeps those on the machines.
*environment*
*.key*
*.pem*
!founder.env
!member.env
"""
RESOLVERS = """
# Host names are looked up again, so that a machine can move. Remove "resolvers dns" from a server that is not in DNS.
resolvers dns
    parse-resolv-conf
    hold valid 5s
"""


def checked_host(text: str) -> str:
    """Return a host name or IP address in its usual spelling, which is safe in any file. Raises CommandError."""
    try:
        address = ipaddress.ip_address(text.removeprefix("[").removesuffix("]"))
    except ValueError:
        host = text.lower().removesuffix(".")
        if not isinstance(parse_address(text), str):
            raise CommandError(f"{text!r} has a port: write the host alone. The nodes use {RAFT_PORT}.") from None
        if isinstance(parse_address(f"{text}:1"), str) or host.rpartition(".")[2].isdigit() or len(host) > 250:
            raise CommandError(f"{text!r} is not a host name or an IP address") from None
        return host
    if address.is_unspecified or address.is_multicast or "%" in text:
        raise CommandError(f"{text!r} is not an address at which other machines can reach this one")
    return str(address)


@dataclass(frozen=True, slots=True)
class Project:
    """What the files need to know of the settings.

    ``followers`` are the aliases that follow the default one, and inherit its archive. ``folders`` are those that
    the service writes to besides its own, and ``archive_folder`` is the one of them that all machines share.
    ``local`` has the paths within the project that are not deployed.
    """

    settings_module: str
    application: str
    has_tasks: bool
    followers: tuple[str, ...]
    folders: tuple[str, ...] = ()
    archive_folder: str | None = None
    local: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Plan:
    """A site on the machines ``hosts``. ``archive`` is a key of STORAGES.

    ``label`` tells the site from others on a load balancer, ``domains`` are the names under which visitors reach it,
    and ``body_limit`` is the largest request in bytes. ``beside`` has the folders of its HAProxy's other sites.
    ``encrypts`` says that the machines get the folder's key for their backups.
    """

    name: str
    archive: str | None
    hosts: tuple[str, ...]
    label: str
    domains: tuple[str, ...] = ()
    body_limit: int = BODY_LIMIT
    beside: tuple[str, ...] = ()
    static_url: str = STATIC_URL
    encrypts: bool = False

    def files(self, project: Project, others: Sequence[Plan] = ()) -> dict[str, str]:
        """Return the text of each file, by its path in the output folder. ``others`` are the sites of ``beside``."""
        servers = [f"    server {with_port(host, WEB_PORT)}" for host in self.hosts]
        found = {
            ".gitignore": GITIGNORE,
            "deploy.sh": _render("deploy.sh", name=self.name, hosts=" ".join(self.hosts), port=str(RAFT_PORT)),
            **{f"{STEPS.name}/{path.name}": path.read_text("utf-8") for path in sorted(STEPS.glob("*.py"))},
            "exclude": _render(
                "exclude", paths="\n".join(re.sub(r"[\[*?\\]", "?", f"/{each}") for each in project.local)
            ),
            "environment": _render("environment", name=self.name),
            f"{self.name}.service": self._unit(project),
            "haproxy.cfg": self._haproxy(others),
            "nginx.conf": _render(
                "nginx.conf",
                label=self.label,
                servers="\n".join(f"{server} max_fails=1 fail_timeout=5s;" for server in servers),
                backups="\n".join(f"{server} max_fails=0 backup;" for server in servers),
                tries=str(len(servers)),
                static=self.static_url,
                domains=" ".join(self.domains) or "_",
                limit=str(self.body_limit),
            ),
        }
        for host in self.hosts:
            peers = [with_port(each, RAFT_PORT) for each in self.hosts]
            rest = [each for each in peers if each != with_port(host, RAFT_PORT)]
            joining = {"peers": None, "join": rest} if rest else {"peers": peers}
            found[f"{file_stem(host)}/founder.env"] = self._variables(project, host, {"peers": peers})
            found[f"{file_stem(host)}/member.env"] = self._variables(project, host, joining)
            found[f"{file_stem(host)}/machine.json"] = self._machine(project, host)
        return found

    def _variables(self, project: Project, host: str, members: Mapping[str, object]) -> str:
        own = f"/etc/{self.name}/{file_stem(host)}"
        tls = {"certificate": f"{own}.pem", "key": f"{own}.key", "authority": f"/etc/{self.name}/authority.pem"}
        archive = {} if self.archive is None else {"archive": {"storage": self.archive}}
        if self.encrypts:
            archive.setdefault("archive", {})["key"] = f"/etc/{self.name}/{BACKUP_KEY}"
        options = {"node": with_port(host, RAFT_PORT), **members, "tls": tls, "host": False, **archive}
        databases = {DEFAULT_DB_ALIAS: {"NAME": f"/var/lib/{self.name}/db.sqlite3", "OPTIONS": options}}
        for alias in project.followers:
            # Without a NAME, a follower's file lies beside that of the default database.
            databases[alias] = {"NAME": ""}
        lines = [
            f"# The settings of the machine {host}, from raft init.",
            '# With "host": false, only raft serve hosts the nodes, so they stop when the service stops.',
            f"DJANGO_SETTINGS_MODULE={project.settings_module}",
            f"MACHINE_HOST={host}",
            f"MACHINE_BIND='{with_port(host, WEB_PORT)}'",
            *(f"{environment_variable(alias)}='{_json(value)}'" for alias, value in databases.items()),
        ]
        return "\n".join(lines) + "\n"

    def _machine(self, project: Project, host: str) -> str:
        """Return what the steps of a deploy need to know."""
        facts = {
            "name": self.name,
            "host": host,
            "stem": file_stem(host),
            "port": RAFT_PORT,
            "folders": project.folders,
            "archive": project.archive_folder,
            "backup_key": BACKUP_KEY if self.encrypts else None,
            "web": with_port(host, WEB_PORT),
            "probe": "/raft/readyz?leader",
            "page": "/",
            "answer_seconds": 60,
            "catch_up_seconds": 600,
        }
        return json.dumps(facts, indent=2) + "\n"

    def _unit(self, project: Project) -> str:
        quoted = (re.sub(r'(["\\])', r"\\\1", folder).replace("%", "%%") for folder in project.folders)
        return _render(
            "unit.service",
            name=self.name,
            workers=str(int(project.has_tasks)),
            application=project.application,
            reload_seconds=f"{CHECK_TIMEOUT_SECONDS + GRACE_SECONDS + NODE_STOP_SECONDS:g}",
            stop_seconds=f"{GRACE_SECONDS + NODE_STOP_SECONDS:g}",
            writable="".join(f' "-{folder}"' for folder in quoted),
        )

    def _haproxy(self, others: Sequence[Plan]) -> str:
        backends = "".join([self._backends(""), *(other._backends(f"-{other.label}") for other in others)])
        return _render(
            "haproxy.cfg",
            resolvers=RESOLVERS if " resolvers " in backends else "",
            routes="".join(f"    {line}\n" for other in others for line in other._routes(self.domains)),
            backends=backends,
            static=self.static_url,
        )

    def _backends(self, suffix: str) -> str:
        servers = {
            file_stem(host): f"{with_port(host, WEB_PORT)}{' resolvers dns' * _is_in_dns(host)}"
            for host in self.hosts
        }
        return _render(
            "haproxy-backends.cfg",
            suffix=suffix,
            servers="\n".join(f"    server {name} {servers[name]} check" for name in servers),
            tracking="\n".join(f"    server {name} {servers[name]} track members{suffix}/{name}" for name in servers),
            static_retries=str(5 * (len(servers) - 1)),
            limit=str(self.body_limit),
        )

    def _routes(self, taken: Sequence[str]) -> Iterator[str]:
        """Yield HAProxy's rules that choose this site by its domains, except for the names that are ``taken``."""
        acl = f"is_{self.label}"
        host = "req.hdr(host),field(1,:),lower"
        for domain in self.domains:
            yield f"acl {acl} {host} -m str {domain.removeprefix('.')}"
            if domain.startswith("."):
                yield f"acl {acl} {host} -m end {domain}"
        if names := " ".join(domain.removeprefix(".") for domain in taken):
            acl += f" !{{ {host} -m str {names} }}"
        yield f"use_backend readers-{self.label} if {acl} METH_GET !{{ nbsrv(members-{self.label}) gt 0 }}"
        yield f"use_backend static-{self.label} if {acl} METH_GET {{ path_beg {self.static_url} }}"
        yield f"use_backend members-{self.label} if {acl}"


def _is_in_dns(host: str) -> bool:
    """Guess whether HAProxy's resolver finds the host. It knows neither /etc/hosts nor search domains."""
    if "." not in host or ":" in host or host.rpartition(".")[2].isdigit():
        return False
    with suppress(OSError):
        return host not in re.sub(r"#.*", "", Path("/etc/hosts").read_text(errors="replace")).lower().split()
    return True


def _json(value: object) -> str:
    """Return JSON that can stand in single quotes."""
    return json.dumps(value).replace("'", "\\u0027")


def _render(template: str, **values: str) -> str:
    return re.sub(r"\{\{(\w+)\}\}", lambda found: values[found[1]], (TEMPLATES / template).read_text("utf-8"))
