"""Each setting and call of a mode that was removed gets an error with the step to take."""

from __future__ import annotations

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import NotSupportedError, connection

from django_raftsqlite import dbapi, reads
from django_raftsqlite.backend.configuration import configure
from django_raftsqlite.locks import lock


@pytest.mark.parametrize(
    ("option", "value", "step"),
    [
        ("reads", "request", 'Use "current", which is the default, or "leader"'),
        ("transaction_mode", "CONCURRENT", 'Delete the option.*"read committed"'),
        ("transaction_mode", "concurrent", "Delete the option"),
    ],
)
def test_a_removed_setting_is_refused(option, value, step):
    with pytest.raises(ImproperlyConfigured, match=rf'(?s)\["{option}"\] is {value!r}.*was removed.*{step}'):
        configure("default", {**connection.settings_dict, "OPTIONS": {option: value}})


def test_a_block_cannot_read_at_the_level_request():
    with pytest.raises(ValueError, match=r'was removed.*Use "current"'):
        reads("request")


def test_importing_concurrent_names_atomic():
    with pytest.raises(ImportError, match=r"was removed.*transaction\.atomic\(\)"):
        from django_raftsqlite import concurrent  # noqa: F401


def test_begin_concurrent_begins_nothing(database):
    with pytest.raises(NotSupportedError, match=r"was removed.*Write BEGIN"), database.cursor() as cursor:
        cursor.execute("begin /* now */ concurrent transaction;")
    assert not database.connection.in_transaction


def test_a_lock_has_no_concurrent_transaction(database):
    with lock("a") as held, pytest.raises(TypeError, match=r"was removed.*Delete the argument"):
        held.atomic(concurrent=True)


@pytest.mark.parametrize(("mode", "step"), [("CONCURRENT", "Delete the argument"), ("SOON", "Write 'DEFERRED'")])
def test_the_driver_takes_only_the_modes_that_it_has(database, mode, step):
    database.ensure_connection()
    node = database.connection.node
    with pytest.raises(ValueError, match=step):
        dbapi.connect(node.config, node=node, transaction_mode=mode)
