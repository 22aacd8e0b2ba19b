"""The system checks ``raftsqlite.*``, which docs/checks.md lists."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.db.backends.base.validation import BaseDatabaseValidation

from ..backend.configuration import TEST, Configuration, configure, find_problems
from ..backend.configuration.purposes import only_caches
from ..backend.consistency import reads
from ..backend.nodes import aliases, aliases_and_mirrors
from ..core.node.start.members_file import is_alone
from .checks import (
    caches,
    compatibility,
    contrib,
    dialect,
    http,
    libraries,
    migrations,
    moving,
    node,
    packages,
    plain_schemas,
    settings,
    site,
)

__all__ = ["DatabaseValidation", "Messages", "check_alias", "check_deployment", "check_group", "check_settings"]

Messages = list[checks.CheckMessage]


class DatabaseValidation(BaseDatabaseValidation):
    """The checks of ``manage.py check --database <alias>`` and ``migrate``; they may ask the node, if it runs."""

    def check(self, **kwargs: Any) -> Messages:
        alias = self.connection.alias
        settings_dict = self.connection.settings_dict
        found = super().check(**kwargs) + check_group(alias, settings_dict)
        configuration = _configured(alias, settings_dict)
        if configuration is not None:
            found += node.of_backup_key(alias, configuration.node)
            found += node.of_backup_storage(alias, configuration.node)
            readable = _is_readable(configuration)
            found += compatibility.of_database(self.connection) if readable else ()
            found += contrib.of_migrations(self.connection, configuration, readable=readable)
            if readable and not settings_dict.get(TEST) and not migrations.before_migrating.get():
                with reads("local"):
                    found += migrations.of_tables(self.connection)
                found += dialect.of_schema(self.connection)
        return found


def register_checks() -> None:
    """Add the checks to Django's. The backend does that too, for a project without the app."""
    checks.register(check_settings)
    checks.register(check_deployment, deploy=True)


def check_settings(
    databases: Sequence[str] | None = None,  # noqa: ARG001 - Django's signature
    **kwargs: Any,  # noqa: ARG001
) -> Messages:
    """The checks of ``manage.py check`` for each alias, and between aliases.

    They look only at settings and files, and open no node. They cannot leave the aliases in ``databases`` to the
    database checks, because Django 6.1 names all aliases there even if it does not run those checks.
    """
    configurations = _configurations()
    found: Messages = [*packages.of_project(configurations)]
    if packages.breaks_routers(configurations):
        return found
    for alias in aliases_and_mirrors():
        found += check_alias(alias, connections.settings[alias])
    found += settings.of_all(configurations)
    found += libraries.of_project(configurations)
    found += moving.of_aliases(configurations)
    found += moving.of_comparisons(configurations)
    found += moving.of_ilike(configurations)
    found += migrations.of_skipped(configurations)
    found += http.of_tables()
    found += site.of_storages()
    found += site.of_uploads(configurations)
    found += compatibility.of_constraints(configurations)
    found += compatibility.of_decimals(configurations)
    found += plain_schemas.of_models(configurations)
    found += contrib.of_models(configurations)
    return [*found, *caches.of_caches(), *site.of_middleware(configurations)]


def check_deployment(
    databases: Sequence[str] | None = None,  # noqa: ARG001 - Django's signature
    **kwargs: Any,  # noqa: ARG001
) -> Messages:
    """The additional checks of ``manage.py check --deploy``, which ask running nodes."""
    configurations = _configurations()
    found = list(settings.of_deployment(configurations))
    for alias, configuration in configurations.items():
        status = node.status_of(configuration.node)
        if status is not None and not only_caches(alias):
            found += node.of_backups(alias, status)
    return found


def check_alias(alias: str, settings_dict: dict[str, Any]) -> Messages:
    """Return the errors and warnings about one alias's settings and files."""
    found: Messages = [
        checks.Error(f"{problem.path} {problem.text}", hint=problem.advice or None, id=f"raftsqlite.{problem.id}")
        for problem in find_problems(alias, settings_dict)
    ]
    configuration = None if found else _configured(alias, settings_dict)
    if configuration is not None:
        found += settings.of_alias(alias, settings_dict, configuration)
        found += contrib.of_stemmer(alias, settings_dict)
    return found


def check_group(alias: str, settings_dict: dict[str, Any]) -> Messages:
    """Return the warnings about one alias's running node, or none if no process hosts it."""
    configuration = _configured(alias, settings_dict)
    status = None if configuration is None else node.status_of(configuration.node)
    return [] if status is None else list(node.of_group(alias, status))


def _is_readable(configuration: Configuration) -> bool:
    """Return whether a check can read the database without creating it, and without starting a cluster's member."""
    config = configuration.node
    return config.name.exists() and (node.status_of(config) is not None or is_alone(config))


def _configurations() -> dict[str, Configuration]:
    """Return the configurations of the aliases whose settings are valid."""
    found = {alias: _configured(alias, connections.settings[alias]) for alias in aliases()}
    return {alias: each for alias, each in found.items() if each is not None}


def _configured(alias: str, settings_dict: dict[str, Any]) -> Configuration | None:
    try:
        return configure(alias, settings_dict)
    except ImproperlyConfigured:
        return None
