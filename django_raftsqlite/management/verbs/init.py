"""``manage.py raft init`` writes the certificates, services and load balancer files for a site's machines."""

from __future__ import annotations

import os
import re
import shlex
from collections.abc import Iterator, Sequence
from pathlib import Path

from django.apps import apps
from django.conf import settings
from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS
from django.http.request import validate_host
from django.urls import is_valid_path

from ...checks.caches import only_caches
from ...common.wording import listed
from ...configuration.following import with_followers
from ...status import aliases
from ..arguments import Verbs, add_settings
from ..certificates import file_stem, require_cryptography
from ..context import Context
from ..site_folder import NAME, SiteFolder
from ..site_plan import RAFT_PORT, Plan, Project, checked_host, with_port


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser("init", help="write certificates, services and load balancer files for the machines")
    parser.add_argument(
        "hosts",
        nargs="+",
        metavar="HOST",
        help="the name or IP address of each machine; to add or drop a machine, run this again with the new list",
    )
    parser.add_argument(
        "--archive", metavar="ALIAS", help="a key of STORAGES, for the nightly backups and the archive of the log"
    )
    parser.add_argument(
        "--name", help="the name of the service, its user and its directories; default: the project's name"
    )
    parser.add_argument("--dir", default="machines", metavar="DIR", help="where the files go; default: %(default)s")
    add_settings(parser)


def run(context: Context) -> None:
    """Write the folder, and print the next commands."""
    require_cryptography()
    folder = SiteFolder(Path(context.options["dir"]))
    plan = _plan(context, folder)
    notes = folder.write(plan, plan.files(_project(plan.name)))
    context.write(
        f"{folder.path} has a directory for each machine, and a file each for HAProxy and nginx.\n"
        f"Keep {folder.path / 'authority.key'} private: anyone who has it can create members."
    )
    for note in (*notes, *_warnings(plan)):
        context.command.stderr.write(note)
    context.write("\nNext:\n" + "\n".join(f"  {line}" for line in _next_commands(folder.path, folder.plan, plan)))


def _plan(context: Context, folder: SiteFolder) -> Plan:
    hosts = tuple(map(checked_host, context.options["hosts"]))
    if (twice := next((host for host in hosts if hosts.count(host) > 1), None)) is not None:
        raise CommandError(f"{twice} is named twice: each machine needs an address of its own")
    before = folder.plan
    name = context.options["name"] or (before.name if before else _settings_module().partition(".")[0].lower())
    if not isinstance(name, str) or not NAME.fullmatch(name):
        raise CommandError(f"{name!r} cannot be the name of a user and a service: write one such as --name shop")
    archive = context.options["archive"] or (before.archive if before else None)
    if archive is not None and archive not in settings.STORAGES:
        raise CommandError(f"--archive {archive} is not a key of STORAGES, which has {listed(settings.STORAGES)}")
    if before is None:
        return Plan(name, archive, hosts, hosts)
    if name != before.name or set(hosts).isdisjoint(before.hosts):
        raise CommandError(
            f"{folder.path} belongs to the site {before.name} on {' '.join(before.hosts)}. To add a machine, name it "
            "together with those that stay. For a new site, name another directory with --dir."
        )
    return Plan(name, archive, before.founders, hosts)


def _settings_module() -> str:
    return os.environ.get("DJANGO_SETTINGS_MODULE", "")


def _project(name: str) -> Project:
    if DEFAULT_DB_ALIAS not in aliases():
        raise CommandError(f'DATABASES["{DEFAULT_DB_ALIAS}"]["ENGINE"] must be "django_raftsqlite"')
    group = with_followers(DEFAULT_DB_ALIAS)
    if (other := next((alias for alias in aliases() if alias not in group), None)) is not None:
        raise CommandError(
            f'DATABASES["{other}"] would not be replicated: write "follows": "{DEFAULT_DB_ALIAS}" into its OPTIONS'
        )
    module, _, attribute = (settings.WSGI_APPLICATION or "").rpartition(".")
    for setting, value in (("DJANGO_SETTINGS_MODULE", _settings_module()), ("WSGI_APPLICATION", module)):
        if not all(part.isidentifier() for part in value.split(".")):
            raise CommandError(f"{setting} must be a dotted path, as startproject writes it")
    return Project(
        settings_module=_settings_module(),
        application=f"{module}:{attribute}",
        has_tasks=apps.is_installed("django_tasks_db"),
        followers={alias: only_caches(alias) for alias in group[1:]},
        folders=tuple(dict.fromkeys(_storage_folders(name))),
        domains=tuple(host for host in settings.ALLOWED_HOSTS if re.fullmatch(r"[A-Za-z0-9.-]+", host)),
    )


def _storage_folders(name: str) -> Iterator[str]:
    """Yield the folders of the local storages, as they will be called on the machines."""
    project = Path(getattr(settings, "BASE_DIR", ".")).absolute()
    for alias, storage in settings.STORAGES.items():
        location = storage.get("OPTIONS", {}).get("location") or settings.MEDIA_ROOT
        if location and storage["BACKEND"].endswith(".FileSystemStorage"):
            if not str(location).isprintable():
                raise CommandError(
                    f'the directory of STORAGES["{alias}"], {str(location)!r}, has a control character'
                )
            path = project / location
            yield str(Path("/srv", name, path.relative_to(project)) if path.is_relative_to(project) else path)


def _warnings(plan: Plan) -> Iterator[str]:
    if len(plan.hosts) < 3:
        yield "With fewer than three machines, the site cannot write while any of them is down."
    if not validate_host("localhost", settings.ALLOWED_HOSTS):
        yield 'Add "localhost" to ALLOWED_HOSTS: the load balancer\'s health checks use that name.'
    if not is_valid_path("/raft/readyz"):
        yield 'Add path("raft/", include("django_raftsqlite.urls")) to the URLs: the load balancer asks there.'
    if plan.archive is None and not settings.DATABASES[DEFAULT_DB_ALIAS].get("OPTIONS", {}).get("archive"):
        yield "No backups will be taken. Run this again with --archive and a key of STORAGES."


def _next_commands(folder: Path, before: Plan | None, plan: Plan) -> Iterator[str]:
    known: Sequence[str] = () if before is None else before.hosts
    new, gone = [host for host in plan.hosts if host not in known], [host for host in known if host not in plan.hosts]
    member = next((host for host in plan.hosts if host in known), plan.hosts[0])
    manage = f"root@{member} {plan.name}-manage"
    if not Path("requirements.txt").exists():
        yield "pip freeze > requirements.txt"
    for host in new or (() if gone else plan.hosts):
        if before is not None and host in new:
            yield f"ssh {manage} raft add {shlex.quote(with_port(host, RAFT_PORT))}"
        target = f"root@{with_port(host, 0).removesuffix('0')}/srv/{plan.name}"
        words = ["rsync", "-rlpt", "--exclude", "/venv", "--exclude", f"/{_top(folder)}", "."]
        yield shlex.join([*words, str(folder / file_stem(host)), target])
        yield f"ssh root@{host} sh /srv/{plan.name}/{file_stem(host)}/install.sh"
    if before is None:
        yield f"ssh {manage} migrate"
    for host in gone:
        yield f"ssh {manage} raft remove {shlex.quote(with_port(host, RAFT_PORT))}"
    if new or gone:
        yield f"# and give {folder / 'haproxy.cfg'} or {folder / 'nginx.conf'} to the load balancer"


def _top(folder: Path) -> Path:
    """Return the folder's path within the project, by which rsync leaves the authority's key behind."""
    path = folder.resolve()
    return path.relative_to(Path.cwd()) if path.is_relative_to(Path.cwd()) else Path(path.name)
