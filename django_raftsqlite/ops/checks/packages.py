"""The system check of the packages in ops/packages/table.py."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from textwrap import indent

from django.apps import apps
from django.core import checks
from django.db import DEFAULT_DB_ALIAS, router

from ...backend.configuration import Configuration
from ...core.node.start import members_file
from ..packages.table import Fault, Package, used


def of_project(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Refuse each package that cannot work here, or that lacks its setting."""
    routers_fail = breaks_routers(configurations)
    for package in used():
        if fault := package.fault:
            aliases = [
                alias
                for alias, each in configurations.items()
                if (fault.in_both_setups or each.compatibility == "postgresql")
                and not (fault.only_in_clusters and members_file.is_alone(each.node))
                and (alias == DEFAULT_DB_ALIAS if routers_fail else _may_use(package, alias))
            ]
            if aliases and not fault.is_mended(aliases):
                what = f"{package.name} {package.result} with this backend. {fault.what}"
                yield checks.Error(what, hint=_hint(package, fault), id=package.check_id)


def breaks_routers(configurations: Mapping[str, Configuration]) -> bool:
    """Return whether a package's router fails on this backend, so that no other check can run."""
    return DEFAULT_DB_ALIAS in configurations and any(each.fault and each.fault.breaks_routers for each in used())


def _may_use(package: Package, alias: str) -> bool:
    """Return whether an alias has models, unlike a cache's, and no router keeps the package out of it."""
    has_models = alias == DEFAULT_DB_ALIAS or any(router.db_for_write(each) == alias for each in apps.get_models())
    labels = [app.label for app in apps.get_app_configs() if app.name == package.app]
    return has_models and all(router.allow_migrate(alias, label) for label in labels)


def _hint(package: Package, fault: Fault) -> str:
    otherwise = f'If the site can do without, add "{package.check_id}" to SILENCED_SYSTEM_CHECKS.'
    if not fault.lines:
        return f"{fault.advice} Then remove the package. {otherwise}"
    return f"{fault.advice} Merge this into your settings:\n{indent(fault.lines, '    ')}\n{otherwise}"
