"""The SQL that finds a zone's offset agrees with Python, and is short."""

from __future__ import annotations

from contextlib import closing
from datetime import datetime, timedelta
from random import Random
from zoneinfo import ZoneInfo, available_timezones

import apsw
import pytest

from django_raftsqlite.backend.postgresql.expressions import zones
from tests.support.seeds import choose_seed

ODD = ["Europe/Berlin", "Australia/Sydney", "Africa/Casablanca", "Africa/Cairo", "America/Santiago", "Europe/Dublin"]


@pytest.mark.parametrize("stored", ["UTC", "America/New_York"])
def test_a_table_has_the_offsets_on_both_sides_of_each_change(stored: str) -> None:
    now = datetime.now()
    for local in {*ODD, *Random(choose_seed()).sample(sorted(available_timezones()), 10)} - {stored}:
        table = zones.table(stored, local)
        assert len(table.shift) < 1500
        changes = [each.start for each in zones.periods(stored, local, datetime(1990, 1, 1), datetime(2040, 1, 1))]
        with closing(apsw.Connection(":memory:")) as sqlite:
            query = f"SELECT datetime(?1, {table.shift}), {table.same_day}".format("?1")
            for moment in (
                change + timedelta(days, seconds)
                for change in [*changes, now]
                for days in (-8, -1, 0, 1, 8)
                for seconds in (-1, 0)
            ):
                expected = moment.replace(tzinfo=ZoneInfo(stored)).astimezone(ZoneInfo(local))
                ((found, is_same_day),) = sqlite.execute(query, (str(moment),))
                assert found == f"{expected:%Y-%m-%d %H:%M:%S}" or (found is None and moment != now), (local, moment)
                assert not is_same_day or expected.date() == moment.date(), (local, moment)
