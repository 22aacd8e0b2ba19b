"""A read level or a mode of transactions that does not exist is refused, wherever it is named."""

from __future__ import annotations

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import DatabaseError, connection

from django_raftsqlite import dbapi, reads
from django_raftsqlite.backend.configuration import configure


@pytest.mark.parametrize(
    ("option", "value", "known"), [("reads", "request", "current"), ("transaction_mode", "concurrent", "IMMEDIATE")]
)
def test_a_setting_is_refused_with_the_values_that_exist(option, value, known):
    with pytest.raises(ImproperlyConfigured, match=rf'(?s)\["{option}"\] is {value!r}.*Write one of.*{known}'):
        configure("default", {**connection.settings_dict, "OPTIONS": {option: value}})


def test_a_block_is_refused_with_the_levels_that_exist():
    with pytest.raises(ValueError, match=r"no such level.*current"):
        reads("request")


def test_begin_with_an_unknown_mode_begins_nothing(database):
    with pytest.raises(DatabaseError, match="syntax error"), database.cursor() as cursor:
        cursor.execute("begin /* now */ concurrent transaction;")
    assert not database.connection.in_transaction


def test_the_driver_takes_only_the_modes_that_it_has(database):
    database.ensure_connection()
    node = database.connection.node
    with pytest.raises(ValueError, match="Write 'DEFERRED'"):
        dbapi.connect(node.config, node=node, transaction_mode="CONCURRENT")
