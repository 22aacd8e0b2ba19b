"""Projects that have ``USE_TZ = False``."""

from __future__ import annotations

from datetime import UTC, datetime

from django.test import override_settings

from .time_zones import Appointment


def test_an_aware_datetime_is_stored_and_found_as_a_local_time(databases) -> None:
    noon = datetime(2026, 7, 1, 12, tzinfo=UTC)

    def stored() -> list[str]:
        with override_settings(USE_TZ=False, TIME_ZONE="America/Chicago"):
            Appointment.objects.create(when=noon)
            return [str(each.when) for each in Appointment.objects.filter(when=noon)]

    assert databases.same(stored, Appointment).value == ["2026-07-01 07:00:00"]
