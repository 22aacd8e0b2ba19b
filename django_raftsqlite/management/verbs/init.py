"""``manage.py raft init`` writes a site's certificates, service, deploy script and load balancer files."""

from __future__ import annotations

import os
import re
import shlex
from argparse import BooleanOptionalAction
from collections.abc import Iterator, Sequence
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any, cast
from urllib.parse import urlsplit

from django.apps import apps
from django.conf import settings
from django.contrib.staticfiles.storage import StaticFilesStorage
from django.core.files.storage import FileSystemStorage, storages
from django.core.management.base import CommandError
from django.db import DEFAULT_DB_ALIAS
from django.http.request import validate_host
from django.urls import is_valid_path
from django.utils.module_loading import import_string

from ...backend.configuration.engines import is_ours
from ...backend.configuration.following import with_followers
from ...backend.configuration.setups import with_setups
from ...backend.nodes import aliases
from ...core.common.addresses import with_port
from ...core.common.wording import listed
from ...storage import GroupStorage
from ..arguments import Verbs, add_settings
from ..context import Context
from ..init.certificates import require_cryptography
from ..init.site_folder import NAME, SiteFolder
from ..init.site_plan import BACKUP_KEY, BODY_LIMIT, RAFT_PORT, STATIC_URL, Plan, Project, checked_host


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser("init", help="write certificates, the service, deploy.sh and load balancer files")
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
        "--encrypt",
        action=BooleanOptionalAction,
        help="whether to encrypt the backups; default: as before, or for a new archive, whether pyrage is installed",
    )
    parser.add_argument(
        "--name", help="the name of the service, its user and its directories; default: the project's name"
    )
    parser.add_argument("--dir", default="machines", metavar="DIR", help="where the files go; default: %(default)s")
    parser.add_argument(
        "--beside",
        nargs="*",
        metavar="DIR",
        help="the directories of other sites that haproxy.cfg also serves; default: those of the last run",
    )
    parser.add_argument(
        "--replace", action="store_true", help="the hosts replace all of the site's machines, or their addresses"
    )
    add_settings(parser)


def run(context: Context) -> None:
    """Write the folder, and print the next commands."""
    require_cryptography()
    folder = SiteFolder(Path(context.options["dir"]))
    plan = _plan(context, folder)
    notes = folder.write(plan, plan.files(_project(plan), _other_sites(folder, plan)))
    context.write(
        f"{folder.path} has deploy.sh, the machines' certificates, and a file each for HAProxy and nginx.\n"
        f"The machines use the settings {_settings_module()}. To choose others, add --settings.\n"
        f"Your own variables go into {folder.path / 'environment'}, and the web server's command is in "
        f"{folder.path / plan.name}.service.\n"
        f"Keep {folder.path / 'authority.key'} private: anyone who has it can create members."
    )
    for note in (*notes, *_warnings(plan)):
        context.warn(note)
    context.write("\nNext:\n" + "\n".join(f"  {line}" for line in _next_commands(folder.path, folder.plan, plan)))


def _plan(context: Context, folder: SiteFolder) -> Plan:
    hosts = _hosts(context)
    name = _name(context, folder.plan)
    archive = _archive(context, folder.plan)
    _check_folder(context, folder, name, hosts)
    beside = _beside(context, folder)
    directory = folder.path.resolve().name
    label = re.sub(r"[^A-Za-z0-9]", "_", name if directory in ("machines", name) else f"{name}_{directory}")
    domains = tuple(host.lower() for host in settings.ALLOWED_HOSTS if re.fullmatch(r"[A-Za-z0-9.-]+", host))
    static = re.fullmatch(r"(?!/media/$)(/[A-Za-z0-9_.~-]+)+/", urlsplit(settings.STATIC_URL or "").path)
    plan = Plan(name, archive, hosts, label, domains, _body_limit(), beside, static[0] if static else STATIC_URL)
    return replace(plan, encrypts=_encrypts(folder, plan, asked=context.options["encrypt"]))


def _hosts(context: Context) -> tuple[str, ...]:
    hosts = tuple(map(checked_host, context.options["hosts"]))
    if (twice := next((host for host in hosts if hosts.count(host) > 1), None)) is not None:
        raise CommandError(f"{twice} is named twice: each machine needs an address of its own")
    return hosts


def _name(context: Context, before: Plan | None) -> str:
    name = context.options["name"] or (before.name if before else _settings_module().partition(".")[0].lower())
    if not isinstance(name, str) or not NAME.fullmatch(name) or (name == "root" and not before):
        raise CommandError(f"{name!r} cannot be the name of a user and a service: write one such as --name shop")
    return name


def _archive(context: Context, before: Plan | None) -> str | None:
    archive: str | None = context.options["archive"] or (before.archive if before else None)
    if archive is not None and archive not in settings.STORAGES:
        raise CommandError(f"--archive {archive} is not a key of STORAGES, which has {listed(settings.STORAGES)}")
    return archive


def _check_folder(context: Context, folder: SiteFolder, name: str, hosts: tuple[str, ...]) -> None:
    """Raise CommandError if the folder is that of another site, of other settings, or of the project itself."""
    before = folder.plan
    if before and (name != before.name or (set(hosts).isdisjoint(before.hosts) and not context.options["replace"])):
        raise CommandError(
            f"{folder.path} belongs to the site {before.name} on {' '.join(before.hosts)}. To add a machine, name it "
            "together with those that stay. If none stays, add --replace. For a new site, name another "
            "directory with --dir."
        )
    if (folder.path / "manage.py").exists():
        raise CommandError(
            f"{folder.path} is the project, which goes to all machines: name a directory for the keys alone"
        )
    if (module := folder.settings_module()) not in (None, _settings_module()) and not context.options.get("settings"):
        raise CommandError(
            f"the machines use the settings {module}, but this command runs with {_settings_module()}. Add "
            f"--settings {module}, or --settings {_settings_module()} to switch the machines."
        )


def _beside(context: Context, folder: SiteFolder) -> tuple[str, ...]:
    """Return the folders of the other sites, relative to this one. Without ``--beside``, they stay the same."""
    if context.options["beside"] is None:
        return folder.plan.beside if folder.plan else ()
    return tuple(os.path.relpath(Path(each).resolve(), folder.path.resolve()) for each in context.options["beside"])


def _encrypts(folder: SiteFolder, plan: Plan, *, asked: bool | None) -> bool:
    """Return whether the machines get the folder's key. A site that has plain backups changes only on request."""
    before = folder.plan
    own = _own_archive()
    if not (plan.archive or own):
        if asked:
            raise CommandError("--encrypt needs backups: add --archive and a key of STORAGES")
        return False
    if asked is not None:
        return asked
    if before and (before.archive or own):
        return before.encrypts
    return "key" not in own and ((folder.path / BACKUP_KEY).exists() or find_spec("pyrage") is not None)


def _own_archive() -> dict[str, Any]:
    """Return the archive that the project's settings have."""
    return settings.DATABASES[DEFAULT_DB_ALIAS].get("OPTIONS", {}).get("archive") or {}


def _body_limit() -> int:
    """Return the size of the largest upload that a storage accepts, with room for the rest of the form."""
    found = [storages[alias] for alias, each in settings.STORAGES.items() if "raftsqlite" in each["BACKEND"]]
    return max((each.max_bytes + 2**20 for each in found if isinstance(each, GroupStorage)), default=BODY_LIMIT)


def _other_sites(folder: SiteFolder, plan: Plan) -> list[Plan]:
    sites = [plan]
    for path in (Path(os.path.normpath(folder.path.resolve() / each)) for each in plan.beside):
        other = SiteFolder(path).plan
        if other is None:
            raise CommandError(f"--beside {path}: first run raft init for that site, or write --beside without it")
        taken = {"localhost", "127.0.0.1", *(domain for site in sites for domain in site.domains)}
        if not (domains := tuple(domain for domain in other.domains if domain not in taken)):
            raise CommandError(
                f"--beside {path}: that site has no domain of its own. Add one to ALLOWED_HOSTS, and run raft init."
            )
        label = f"{other.label}_{len(sites)}" if any(site.label == other.label for site in sites) else other.label
        sites.append(replace(other, domains=domains, label=label))
    return sites[1:]


def _settings_module() -> str:
    return os.environ.get("DJANGO_SETTINGS_MODULE", "")


def _project(plan: Plan) -> Project:
    followers = _followers()
    module, _, attribute = (settings.WSGI_APPLICATION or "").rpartition(".")
    for setting, value in (("DJANGO_SETTINGS_MODULE", _settings_module()), ("WSGI_APPLICATION", module)):
        if not all(part.isidentifier() for part in value.split(".")):
            raise CommandError(f"{setting} must be a dotted path, as startproject writes it")
    folders = dict(_storage_folders())
    archive = plan.archive or _own_archive().get("storage")
    on_machines = {
        alias: os.path.normpath(Path("/srv", plan.name, _within_project(path) or path))
        for alias, path in folders.items()
    }
    _refuse_temporary(on_machines)
    return Project(
        settings_module=_settings_module(),
        application=f"{module}:{attribute}",
        has_tasks=apps.is_installed("django_tasks_db"),
        followers=followers,
        folders=tuple(dict.fromkeys(on_machines.values())),
        archive_folder=on_machines.get(archive or ""),
        local=_local_data(folders),
    )


def _followers() -> tuple[str, ...]:
    """Return the aliases that follow the default one. Raises CommandError for one that would not be replicated."""
    if DEFAULT_DB_ALIAS not in aliases():
        raise CommandError(with_setups(f'DATABASES["{DEFAULT_DB_ALIAS}"]["ENGINE"] must be "django_raftsqlite"'))
    group = with_followers(DEFAULT_DB_ALIAS)
    if (other := next((alias for alias in aliases() if alias not in group), None)) is not None:
        raise CommandError(
            f'DATABASES["{other}"] would not be replicated: write "follows": "{DEFAULT_DB_ALIAS}" into its OPTIONS'
        )
    return tuple(group[1:])


def _local_data(folders: dict[str, str]) -> tuple[str, ...]:
    """Return the paths of uploads and databases that lie within the project, given the storages' ``folders``."""
    uploads = [path for alias, path in folders.items() if alias != "staticfiles"]
    in_files = [each for each in settings.DATABASES.values() if is_ours(each["ENGINE"]) or "sqlite" in each["ENGINE"]]
    names = [settings.MEDIA_ROOT, *(each.get("NAME") for each in in_files)]
    local = [_within_project(path) for path in (*uploads, *names) if path and str(path).isprintable()]
    return tuple(dict.fromkeys(str(path) for path in local if path is not None and path.parts))


def _storage_folders() -> Iterator[tuple[str, str]]:
    """Yield the alias and the folder of each local storage."""
    for alias, storage in settings.STORAGES.items():
        if _is_local(storage["BACKEND"]) and (location := cast("FileSystemStorage", storages[alias]).base_location):
            if not str(location).isprintable():
                raise CommandError(
                    f'the directory of STORAGES["{alias}"], {str(location)!r}, has a control character'
                )
            yield alias, str(location)


def _is_local(backend: str) -> bool:
    """Return whether a storage writes to a folder while the site runs, unlike that of the static files."""
    if backend.startswith("storages."):  # django-storages, whose clients only the machines may have
        return False
    found = import_string(backend)
    return issubclass(found, FileSystemStorage) and not issubclass(found, StaticFilesStorage)


def _refuse_temporary(folders: dict[str, str]) -> None:
    """Raise CommandError for a storage that the service would lose, because its unit has PrivateTmp."""
    for alias, folder in folders.items():
        if any(map(Path(folder).is_relative_to, ("/tmp", "/var/tmp"))):  # noqa: S108 - they are refused
            raise CommandError(
                f'STORAGES["{alias}"] is in {folder}, and systemd deletes the service\'s /tmp and /var/tmp '
                'whenever it stops. Set its OPTIONS["location"] to a lasting directory, such as one below /srv.'
            )


def _within_project(name: str | Path) -> Path | None:
    """Return a path relative to the directory of manage.py, which a deploy copies, or None if it lies outside."""
    project = Path("." if Path("manage.py").exists() else getattr(settings, "BASE_DIR", ".")).absolute()
    path = project / name
    return path.relative_to(project) if path.is_relative_to(project) else None


def _warnings(plan: Plan) -> Iterator[str]:
    if settings.DEBUG:
        yield f"{_settings_module()} has DEBUG = True here. deploy.sh stops if that is so on the machines, too."
    if len(plan.hosts) < 3:
        yield "With fewer than three machines, the site cannot write while any of them is down."
    if not validate_host("localhost", settings.ALLOWED_HOSTS):
        yield 'Add "localhost" to ALLOWED_HOSTS: the load balancer\'s health checks use that name.'
    if not is_valid_path("/raft/readyz"):
        yield 'Add path("raft/", include("django_raftsqlite.urls")) to the URLs: the load balancer checks them.'
    if Path(".env").exists():
        yield "deploy.sh does not copy .env. Write the variables that the machines need into the 'environment' file."
    if plan.archive is None and not _own_archive():
        yield "No backups will be taken. Run this again with --archive and a key of STORAGES."
    elif not plan.encrypts and "key" not in _own_archive():
        yield "The backups will not be encrypted. To change that, install pyrage, and run this again with --encrypt."


def _next_commands(folder: Path, before: Plan | None, plan: Plan) -> Iterator[str]:
    known: Sequence[str] = () if before is None else before.hosts
    new = [host for host in plan.hosts if host not in known]
    gone = [host for host in known if host not in plan.hosts]
    member = next((host for host in plan.hosts if host in known), None)
    if not Path("requirements.txt").exists():
        yield "pip freeze > requirements.txt"
    yield shlex.join(["sh", str(folder / "deploy.sh")])
    for host in gone if member else ():
        yield f"ssh root@{member} {plan.name}-manage raft remove {shlex.quote(with_port(host, RAFT_PORT))}"
    if new or gone:
        yield f"# and give {folder / 'haproxy.cfg'} or {folder / 'nginx.conf'} to the load balancer"
