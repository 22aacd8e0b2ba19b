"""System checks of the tables that the HTTP API's clients may use."""

from __future__ import annotations

from collections.abc import Iterator

from django.apps import apps
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured

from ...backend.web.http_tables import SETTING, listed_tables

_LOGINS = frozenset({"AbstractBaseUser", "AbstractBaseSession"})
"""Django's base classes of the models with passwords and sessions. They cannot be imported without their apps."""


def of_tables() -> Iterator[checks.CheckMessage]:
    """Report a list of tables that is wrong, is missing, or includes Django's logins."""
    try:
        tables = listed_tables()
    except ImproperlyConfigured as error:
        yield checks.Error(f"{error}.", hint='See "Tables" in docs/http-api.md.', id="raftsqlite.E080")
        return
    if getattr(settings, "RAFTSQLITE_HTTP_USERS", None) and not hasattr(settings, SETTING):
        yield checks.Warning(
            f'{SETTING} is not set, so HTTP clients without the permission "credentials" can use no table.',
            hint=f'List their tables, as in {SETTING} = ["shop_product"]. If they need none, write [].',
            id="raftsqlite.W080",
        )
    for model in apps.get_models():
        table = model._meta.db_table.strip('"')
        if not model._meta.proxy and tables.allows(table) and _LOGINS & {base.__name__ for base in model.__mro__}:
            yield checks.Warning(
                f"{SETTING} allows {table}, so every HTTP client that may query can read its passwords or sessions.",
                hint='List only other tables, and give the clients that need this one the permission "credentials".',
                obj=model,
                id="raftsqlite.W081",
            )
