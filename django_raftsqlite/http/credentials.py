"""Columns that would let a client log in as another user. They read as NULL without the permission `credentials`.

SQLite's authorizer hides them (:class:`~.statements.Rules`). This module says which they are, and covers the two
places where SQLite does not ask an authorizer: implicit join conditions, and `RETURNING`.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import lru_cache
from itertools import pairwise, takewhile

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from ..backend.gateway import Gateway
from ..core.sqlite.text import outer_tokens, quoted, target_table, tokens, traits, without_comments
from .limits import Refused

Hidden = frozenset[tuple[str, str]]
"""Tables and columns, in lower case."""

NOTHING: Hidden = frozenset()
_WELL_KNOWN = (
    "account_emailconfirmation.key",
    "allauth_idp_oidc_client.secret",
    "auth_user.password",
    "authtoken_token.key",
    "django_session.session_data",
    "django_session.session_key",
    "mfa_authenticator.data",
    "oauth2_provider_accesstoken.token",
    "oauth2_provider_application.client_secret",
    "oauth2_provider_devicegrant.device_code",
    "oauth2_provider_devicegrant.user_code",
    "oauth2_provider_grant.code",
    "oauth2_provider_refreshtoken.token",
    "openid_openidstore.secret",
    "otp_email_emaildevice.token",
    "otp_hotp_hotpdevice.key",
    "otp_static_statictoken.token",
    "otp_totp_totpdevice.key",
    "socialaccount_socialapp.secret",
    "socialaccount_socialtoken.token",
    "socialaccount_socialtoken.token_secret",
    "sqlite_stat4.sample",  # ANALYZE copies keys of indexes into it
    "token_blacklist_outstandingtoken.token",
    "usersessions_usersession.session_key",
)
_FIELDS = {"AbstractBaseUser": ("password",), "AbstractBaseSession": ("session_key", "session_data")}


def hidden_columns() -> Hidden:
    """Return the credentials of this project, and the columns that its settings add. Raises ImproperlyConfigured."""
    found = {tuple(each.rsplit(".", 1)) for each in (*_WELL_KNOWN, *_listed())}
    for model in apps.get_models():
        names = [name for base in model.__mro__ for name in _FIELDS.get(base.__name__, ())]
        found |= {(each.model._meta.db_table, str(each.column)) for each in model._meta.fields if each.name in names}
    for cache in settings.CACHES.values():  # sessions may be kept there
        if str(cache.get("BACKEND")).endswith(".DatabaseCache"):
            found |= {(str(cache["LOCATION"]), column) for column in ("cache_key", "value")}
    return frozenset((table.strip('"').lower(), column.strip('"').lower()) for table, column in found)


def require_listed_columns(node: Gateway) -> None:
    """Raise Refused if the settings list a column that exists nowhere: the one that they mean would be readable."""
    for name in _without_model(_listed()):
        with node.reading() as reader:
            query = "SELECT 1 FROM pragma_table_xinfo(?) WHERE name = ? COLLATE NOCASE"
            is_there = reader.execute(query, name.replace('"', "").rsplit(".", 1)).fetchall()
        if not is_there:
            raise Refused(
                f"RAFTSQLITE_HTTP_CREDENTIALS lists {name!r}, which is no table.column of a model or of this "
                'database. Until that is corrected, SQL and backups need the permission "credentials"'
            )


def _listed() -> tuple[str, ...]:
    """Return the names in RAFTSQLITE_HTTP_CREDENTIALS. Raises ImproperlyConfigured."""
    names = getattr(settings, "RAFTSQLITE_HTTP_CREDENTIALS", ())
    if not isinstance(names, list | tuple | set | frozenset) or not all(
        isinstance(each, str) and all(each.rpartition(".")) for each in names
    ):
        raise ImproperlyConfigured(
            f'RAFTSQLITE_HTTP_CREDENTIALS is {names!r}: write a list such as ["shop_customer.api_key"]'
        )
    return tuple(names)


@lru_cache
def _without_model(names: tuple[str, ...]) -> list[str]:
    metas = [model._meta for model in apps.get_models()]
    known = {
        f"{meta.db_table}.{each.column}".replace('"', "").lower() for meta in metas for each in meta.local_fields
    }
    return [name for name in names if name.replace('"', "").lower() not in known]


def needs_permission(what: str) -> Refused:
    """Return the error for something that cannot be done with a column that reads as NULL."""
    return Refused(f'{what} needs the permission "credentials"')


def named_table(sql: str, hidden: Hidden) -> str | None:
    """Return a table with hidden columns whose name occurs in a statement, if there is one."""
    lower = sql.lower()
    tables = {table for table, _ in hidden if table in lower}
    return next((name for token in tokens(sql) if (name := token.name.lower()) in tables), None) if tables else None


def refuse_implicit_joins(sql: str, hidden: Hidden) -> None:
    """Raise Refused for a `NATURAL` or `USING` join that may compare a hidden column."""
    if (table := named_table(sql, hidden)) is None:
        return
    columns = {column for _, column in hidden}
    words = tokens(sql)
    for word in words:
        listed = takewhile(lambda each: each.text != ")", words) if word.text.upper() == "USING" else ()
        if word.text.upper() == "NATURAL" or any(each.name.lower() in columns for each in listed):
            raise Refused(f"a NATURAL or USING join could reveal credentials in {table}: write JOIN ... ON instead")


def masked(sql: str, hidden: Hidden, describe: Callable[[str], tuple[list[str] | None, bool]]) -> str:
    """Return a write with NULL in the place of each `RETURNING` value that reads a hidden column.

    ``describe`` returns the names of a SELECT's columns (None if it has an error), and whether it reads a hidden one.
    Raises Refused.
    """
    if not traits(sql).dml or "RETURNING" not in sql.upper() or named_table(sql, hidden) is None:
        return sql
    sql = without_comments(sql)
    outer = list(outer_tokens(sql))
    words = [token.text.upper() for _, token in outer]
    if "RETURNING" not in words:
        return sql
    first = words.index("RETURNING")
    last = next((n for n in range(first, len(words)) if words[n] in {"ORDER", "LIMIT", ";"}), None)
    begin = outer[first][0] + len("RETURNING")
    end = len(sql) if last is None else outer[last][0]
    commas = [place for place, token in outer[first:last] if token.text == ","]
    table = quoted(target_table(sql))

    def values_of(value: str) -> list[str]:
        names, reveals = describe(f"SELECT {value} FROM {table}")
        if names is None:
            raise needs_permission(
                f"a RETURNING clause that cannot be checked, in a statement that names {named_table(sql, hidden)},"
            )
        if not reveals:
            return [value]
        if value.strip() == "*":
            return [each for name in names for each in values_of(quoted(name))]
        return [f"NULL AS {quoted(name)}" for name in names]

    values = [each for a, b in pairwise([begin - 1, *commas, end]) for each in values_of(sql[a + 1 : b])]
    return f"{sql[:begin]} {','.join(values)} {sql[end:]}"
