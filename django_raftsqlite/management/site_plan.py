"""The plan of a site's machines, and the text of the files that ``raft init`` writes for it."""

from __future__ import annotations

import ipaddress
import json
import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS

from ..common.addresses import parse_address
from ..configuration.environment import environment_variable
from .certificates import file_stem
from .served import CHECK_TIMEOUT, GRACE, NODE_STOP

TEMPLATES = Path(__file__).with_name("init_templates")
RAFT_PORT = 7100
WEB_PORT = 8000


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


def with_port(host: str, port: int) -> str:
    """Return HOST:PORT, with an IPv6 address in brackets."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


@dataclass(frozen=True, slots=True)
class Project:
    """What the files need to know of the settings.

    ``followers`` maps each alias that follows the default one to whether it is a cache. ``folders`` are those that
    the service writes to besides its own, and ``domains`` the names under which visitors reach the site.
    """

    settings_module: str
    application: str
    has_tasks: bool
    followers: Mapping[str, bool]
    folders: tuple[str, ...]
    domains: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class Plan:
    """A site: ``founders`` begin its group, and ``hosts`` are its machines now. ``archive`` is a key of STORAGES."""

    name: str
    archive: str | None
    founders: tuple[str, ...]
    hosts: tuple[str, ...]

    def files(self, project: Project) -> dict[str, str]:
        """Return the text of each file, by its path in the output folder."""
        addresses = [with_port(host, WEB_PORT) for host in self.hosts]
        servers = (f"    server {file_stem(host)} {with_port(host, WEB_PORT)} check" for host in self.hosts)
        found = {
            ".gitignore": "# This directory has private keys.\n*\n",
            "haproxy.cfg": _render("haproxy.cfg", servers="\n".join(servers)),
            "nginx.conf": _render(
                "nginx.conf",
                name=self.name,
                servers="\n".join(f"    server {address} max_fails=1 fail_timeout=5s;" for address in addresses),
                domains=" ".join(project.domains) or "_",
            ),
        }
        for host in self.hosts:
            stem = file_stem(host)
            found[f"{stem}/environment"] = self._environment(project, host)
            found[f"{stem}/{self.name}.service"] = self._unit(project, host)
            folders = "".join(f" {shlex.quote(folder)}" for folder in project.folders)
            found[f"{stem}/install.sh"] = _render("install.sh", name=self.name, host=host, stem=stem, folders=folders)
        return found

    def _environment(self, project: Project, host: str) -> str:
        members: dict[str, Any] = {"peers": [with_port(each, RAFT_PORT) for each in self.founders]}
        if host not in self.founders:
            members = {"peers": None, "join": [with_port(each, RAFT_PORT) for each in self.hosts if each != host]}
        own = f"/etc/{self.name}/{file_stem(host)}"
        tls = {"certificate": f"{own}.pem", "key": f"{own}.key", "authority": f"/etc/{self.name}/authority.pem"}
        archive = {} if self.archive is None else {"archive": {"storage": self.archive}}
        options = {"node": with_port(host, RAFT_PORT), **members, "tls": tls, "host": False, **archive}
        databases = {DEFAULT_DB_ALIAS: {"NAME": f"/var/lib/{self.name}/db.sqlite3", "OPTIONS": options}}
        for alias, is_cache in project.followers.items():
            # Without a NAME, a follower's file lies beside that of the default database.
            databases[alias] = {"NAME": "", "OPTIONS": {} if is_cache else archive}
        lines = [
            f"# The settings of the machine {host}. Both systemd and {self.name}-manage read this file.",
            '# With "host": false, only raft serve hosts the nodes, so they stop when the service stops.',
            f"DJANGO_SETTINGS_MODULE={project.settings_module}",
            *(f"{environment_variable(alias)}='{_json(value)}'" for alias, value in databases.items()),
        ]
        return "\n".join(lines) + "\n"

    def _unit(self, project: Project, host: str) -> str:
        quoted = (re.sub(r'(["\\])', r"\\\1", folder).replace("%", "%%") for folder in project.folders)
        return _render(
            "unit.service",
            name=self.name,
            workers=str(int(project.has_tasks)),
            bind=with_port(host, WEB_PORT),
            application=project.application,
            reload_seconds=f"{CHECK_TIMEOUT + GRACE + NODE_STOP:g}",
            stop_seconds=f"{GRACE + NODE_STOP:g}",
            writable="".join(f' "-{folder}"' for folder in quoted),
        )


def _json(value: object) -> str:
    """Return JSON that can stand in single quotes."""
    return json.dumps(value).replace("'", "\\u0027")


def _render(template: str, **values: str) -> str:
    return re.sub(r"\{\{(\w+)\}\}", lambda found: values[found[1]], (TEMPLATES / template).read_text("utf-8"))
