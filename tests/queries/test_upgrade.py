"""What the PostgreSQL setup writes under the previous protocol is the same after the upgrade."""

from __future__ import annotations

from decimal import Decimal
from pathlib import Path

from django.db import models
from django.db.models import F

from django_raftsqlite.core.common.protocols import NEWEST, OLDEST
from tests.support.nodes import eventually

from .databases import node_that_speaks, value_of
from .declared import model_of

PROTOCOL = "SELECT ifnull(max(version), 1) FROM _raftsqlite_protocol"
Account = model_of({"balance": models.DecimalField(max_digits=10, decimal_places=2), "name": models.TextField()})


def test_writes_call_postgresqls_functions_under_the_previous_protocol(tmp_path: Path) -> None:
    many = Account.objects.filter(name__regex="|".join(rf"\y{number}\y" for number in range(20)))
    with node_that_speaks(OLDEST, tmp_path) as connection:
        with connection.schema_editor() as editor:
            editor.create_model(Account)
        value_of(connection, f"CREATE INDEX folded ON {Account._meta.db_table} (pg1_lower(name))")
        value_of(connection, "CREATE TABLE login (name text COLLATE pg2_caseless)")
        value_of(connection, "INSERT INTO login VALUES (split_part('a,É', ',', 2))")
        Account.objects.create(balance=10, name="café 19")
        assert many.update(balance=F("balance") / (F("id") + 3)) == 1
        assert value_of(connection, PROTOCOL) == [(OLDEST,)]
    with node_that_speaks(NEWEST, tmp_path) as connection:
        eventually(lambda: value_of(connection, PROTOCOL) == [(NEWEST,)], "the newest protocol")
        assert Account.objects.get().balance == Decimal("2.50")
        assert value_of(connection, "SELECT name FROM login WHERE name = 'é'") == [("É",)]
