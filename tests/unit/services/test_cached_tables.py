"""later and batches write no table whose queries django-cachalot caches."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from django.db import NotSupportedError
from ledger.models import Account, Event

from django_raftsqlite import batches, later
from tests.support.cachalot import install_stand_in

pytestmark = pytest.mark.usefixtures("database")

WRITES = {
    "later.insert": lambda: later.insert(Account(name="b", balance=2)),
    "later.update": lambda: later.update(Account.objects, balance=2),
    "batches.execute": lambda: batches.execute(["SELECT 1", "update LEDGER_ACCOUNT set balance = 2"]),
    "batches.send": lambda: batches.send([("DELETE FROM main.ledger_account WHERE name = %s", ["a"])]),
}


@pytest.fixture
def cachalot(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    return install_stand_in(monkeypatch)


def balances() -> list[int]:
    assert later.flush()
    return [*Account.objects.values_list("balance", flat=True)]


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_write_is_refused_until_its_table_is_uncachable(cachalot: SimpleNamespace, write: Any) -> None:
    Account.objects.create(name="a", balance=1)
    with pytest.raises(NotSupportedError, match="Add 'ledger_account' to the setting CACHALOT_UNCACHABLE_TABLES"):
        write()
    assert balances() == [1]
    cachalot.uncachable.add("ledger_account")
    write()
    assert balances() != [1]


def test_a_database_that_is_not_cached_takes_every_write(cachalot: SimpleNamespace) -> None:
    cachalot.CACHALOT_DATABASES = {"other"}
    WRITES["later.insert"]()
    assert balances() == [2]


def test_a_batch_may_read_a_cached_table(cachalot: SimpleNamespace) -> None:
    cachalot.uncachable.add("ledger_account")
    Event.objects.create(text="a")
    batches.execute(["INSERT INTO ledger_account (name, balance) SELECT text, 3 FROM ledger_event"])
    assert balances() == [3]


def test_a_table_without_a_model_is_cached_only_if_a_setting_names_it(cachalot: SimpleNamespace) -> None:
    script = ["CREATE TABLE visit (n)", "INSERT INTO visit VALUES (1)", "DROP TABLE visit"]
    assert batches.execute(script[:2])[1].rowcount == 1
    cachalot.CACHALOT_ADDITIONAL_TABLES = ["visit"]
    for sql in script[1:]:
        with pytest.raises(NotSupportedError, match="'visit'"):
            batches.execute([sql])
    cachalot.CACHALOT_ADDITIONAL_TABLES = []
    batches.execute(script[2:])
