"""When ``raft serve`` attempts the nightly backup."""

from __future__ import annotations

import os
import time
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from pathlib import Path

import pytest
from django.test import override_settings

from django_raftsqlite.management.backup.nightly import period, time_of_day
from django_raftsqlite.management.processes.child import Service
from django_raftsqlite.management.serve import served
from tests.support.deadlines import scaled


@pytest.mark.parametrize("start", [datetime(2026, 3, 27, tzinfo=UTC), datetime(2026, 10, 23, tzinfo=UTC)])
def test_each_day_has_one_period_even_if_its_clocks_skip_or_repeat_the_time(start: datetime) -> None:
    with override_settings(TIME_ZONE="Europe/Berlin"):
        periods = sorted({period(time_of_day("2:30"), start + timedelta(minutes=15 * n)) for n in range(4 * 96)})
    assert len(periods) == 5
    assert all(one[1] == other[0] for one, other in pairwise(periods))
    assert len({end - begin for begin, end in periods} - {timedelta(hours=24)}) == 1


def test_a_failed_backup_is_repeated_and_a_finished_one_waits_for_the_next_night(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(served, "FIRST_ATTEMPT_SECONDS", 0.01)
    log, deadline, nights = tmp_path / "attempts", time.monotonic() + scaled(20), [time.time() + 86400]
    log.touch()
    fails_twice = Service("backup", ("sh", "-c", 'echo >>"$0"; [ $(wc -l <"$0") -ge 3 ]', str(log)), os.environ)
    services = served.Services(
        [],
        check=Service("check", ("true",)),
        backup=served.Backup(fails_twice, lambda: nights[0]),
        grace=1,
        announce=print,
        reloaded=print,
        obstacle=lambda: None,
    )
    services.start_or_stop()
    try:
        while services._backup_due != nights[0]:
            assert time.monotonic() < deadline
            services.step(0.01)
    finally:
        services.close(lambda: True)
    assert log.read_text() == "\n" * 3
