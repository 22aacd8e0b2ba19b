"""BEGIN IMMEDIATE and EXCLUSIVE at READ COMMITTED: whether the settings, a library or a migration asks for it."""

from __future__ import annotations

from contextlib import closing

import pytest
from django.db import connection

from django_raftsqlite.base import DatabaseWrapper
from django_raftsqlite.core.driver.waiting.modes import POLICIES, Mode

READ_COMMITTED = {"isolation_level": "read committed"}


def opened(options: dict[str, str]) -> closing[DatabaseWrapper]:
    return closing(DatabaseWrapper({**connection.settings_dict, "OPTIONS": options}, "second"))


@pytest.mark.parametrize("word", ["IMMEDIATE", "EXCLUSIVE"])
@pytest.mark.parametrize(
    ("options", "mode"),
    [
        (READ_COMMITTED, Mode.RELAXED_IMMEDIATE),
        ({**READ_COMMITTED, "transaction_mode": "IMMEDIATE"}, Mode.IMMEDIATE),
        ({}, Mode.IMMEDIATE),
    ],
)
def test_the_word_is_relaxed_unless_the_settings_ask_for_it_or_for_serializable(database, options, word, mode):
    with opened(options) as wrapper, wrapper.cursor() as cursor:
        cursor.execute(f"BEGIN {word}")
        assert wrapper.connection.transaction.policy == POLICIES[mode]


def test_a_migration_keeps_its_barrier_after_a_library_has_changed_the_mode(database):
    with opened(READ_COMMITTED) as wrapper:
        wrapper.cursor().execute("BEGIN EXCLUSIVE")
        wrapper.connection.keep_turn()
        policy = wrapper.connection.transaction.policy
        assert policy.exclusive and not policy.locks_rows
