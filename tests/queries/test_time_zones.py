"""Projects that store local times, because they have ``USE_TZ = False`` or a ``TIME_ZONE`` of the connection."""

from __future__ import annotations

import random
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo, available_timezones

import apsw
import pytest
from django.db import NotSupportedError, connection, migrations, models
from django.db.migrations.state import ProjectState
from django.db.models import F, Func, Q
from django.db.models.expressions import RawSQL
from django.db.models.functions import ExtractHour, Now, TruncDate, TruncHour
from django.utils import timezone

from django_raftsqlite.backend.postgresql.expressions import zones
from django_raftsqlite.backend.postgresql.expressions.now import now_sql
from tests.support.seeds import SOAK, choose_seed

from .checked_projects import SWITCH, messages, site
from .databases import as_default
from .indexed import model_with
from .models import Model
from .time_zones import Appointment, storing_in

# ---- the present time


class Token(Model):
    made = models.DateTimeField(db_default=Now())
    day = models.DateField(db_default=Now())
    hour = models.TimeField(db_default=Now())
    ends = models.DateTimeField(db_default=Now() + timedelta(minutes=10))

    class Meta:
        app_label = "queries"


@pytest.mark.parametrize("use_tz", [False, True])
@pytest.mark.parametrize("zone", ["America/Chicago", "Pacific/Kiritimati", "Pacific/Pago_Pago", "Africa/Casablanca"])
def test_now_is_the_present_in_queries_writes_and_defaults(databases: Any, zone: str, use_tz: bool) -> None:
    def observed() -> list[Any]:
        began = timezone.now() - timedelta(seconds=1)
        Token.objects.create()
        Token.objects.bulk_create([Token(), Token(made=Now())])
        expired = Token.objects.create(made=began - timedelta(days=9), ends=began - timedelta(minutes=10))
        Token.objects.filter(pk=expired.pk).update(made=Now())
        rows = Token.objects.annotate(now=Now(), age=Now() - F("made"))
        found = [(began <= row.made <= row.now <= timezone.now(), row.age < timedelta(minutes=5)) for row in rows]
        clocks = [Func(function="NOW"), Func(template="CURRENT_TIMESTAMP"), RawSQL("current_timestamp", ())]
        assert all(Token.objects.filter(made__lte=each, ends__gt=each).count() == 3 for each in clocks)
        assert not Token.objects.exclude(day__lte=RawSQL("CURRENT_DATE", ())).exists()
        first = Token.objects.earliest("pk")
        local = first.made.astimezone(ZoneInfo(zone)).replace(tzinfo=None)
        assert datetime.combine(first.day, first.hour) == local
        return [found, Token.objects.filter(ends__lt=Now()).delete()[0]]

    with storing_in(databases, zone, use_tz=use_tz):
        assert databases.same(observed, Token).value == [[[True, True]] * 4, 1]


def test_the_sql_of_now_follows_a_zones_clocks_without_its_data() -> None:
    chance, names = random.Random(choose_seed()), sorted(available_timezones())
    odd = ["Africa/Casablanca", "Asia/Gaza", "Africa/Cairo", "Australia/Lord_Howe", "America/Nuuk", "Europe/Dublin"]
    with closing(apsw.Connection(":memory:")) as plain:
        for name in names if SOAK else [*odd, *chance.sample(names, 10)]:
            query = "SELECT " + now_sql(name).replace("'now'", "?1")
            for period in zones.periods("UTC", name, datetime(2025, 1, 1), datetime(2130, 1, 1)):
                for utc in (period.start, period.end - timedelta(milliseconds=1)):
                    local = utc.replace(tzinfo=UTC).astimezone(ZoneInfo(name)).replace(tzinfo=None)
                    assert plain.execute(query, (str(utc),)).get == str(local), name


STAMPED = """
class Post(models.Model):
    made = models.DateTimeField(db_default=models.functions.Now())
"""
HOURS_OFF = """
from datetime import datetime
from django.db import connection
connection.cursor().execute("INSERT INTO shop_post DEFAULT VALUES")
print("off by", round((Post.objects.latest("pk").made - datetime.now()).total_seconds() / 3600))
"""


@pytest.mark.parametrize(
    "zone", ["'Asia/Shanghai'", "None; import os, time; os.environ['TZ'] = 'XYZ-8'; time.tzset()"]
)
def test_the_command_corrects_a_default_that_gives_utc(tmp_path: Path, zone: str) -> None:
    project, unmigrated = site(tmp_path, STAMPED), 'MIGRATION_MODULES = {"shop": None}'
    manage = "from django.core.management import call_command as manage\n"
    project.use("before", SWITCH, unmigrated)  # 0.6.0 stored this SQL for every zone
    project.shell(f"{manage}manage('migrate', run_syncdb=True)")
    project.use("after", SWITCH, unmigrated, f"USE_TZ = False; TIME_ZONE = {zone}")
    check = "import sys; manage('check', databases=['default'], stderr=sys.stdout)"
    said = project.shell(f"{manage}{HOURS_OFF}{check}")
    assert "off by -8" in said and "W052" in said and "shop_post" in said
    said = project.shell(f"{manage}manage('raft', 'compatibility'){HOURS_OFF}{check}")
    assert "rewrite the column made" in said and "off by 0" in said and "W052" not in said


TODAY = Q(born__lte=TruncDate(Now()))
AGE = models.GeneratedField(expression=Now() - F("born"), output_field=models.DurationField(), db_persist=False)
WITH_CLOCK = [
    models.CheckConstraint(condition=TODAY, name="timely"),
    models.CheckConstraint(condition=~Q(born__range=(Now(), datetime(2200, 1, 1, tzinfo=UTC))), name="timely"),
    models.CheckConstraint(condition=models.lookups.LessThan(F("born"), Func(function="NOW")), name="timely"),
    models.CheckConstraint(condition=Q(born__lt=RawSQL("CURRENT_DATE", ())), name="timely"),
    models.UniqueConstraint(fields=["born"], condition=TODAY, name="timely"),
    models.Index(fields=["born"], condition=TODAY, name="timely"),
    models.Index(Now() - F("born"), name="timely"),
    AGE,
]


@pytest.mark.parametrize("part", WITH_CLOCK)
def test_a_migration_refuses_by_name_what_would_fail_each_write(databases: Any, part: Any) -> None:
    fields = [("id", models.AutoField(primary_key=True)), ("born", models.DateTimeField())]
    if part is AGE:
        whole, later = {"fields": [*fields, ("timely", part)]}, migrations.AddField("Person", "timely", part)
    else:
        is_index = isinstance(part, models.Index)
        whole = {"fields": fields, "options": {"indexes" if is_index else "constraints": [part]}}
        later = (migrations.AddIndex if is_index else migrations.AddConstraint)("Person", part)
    for operations in (
        [migrations.CreateModel("Person", **whole)],
        [migrations.CreateModel("Person", fields), later],
    ):
        migration = migrations.Migration("name", "people")
        migration.operations = operations
        refusal = pytest.raises(NotSupportedError, match="timely of people_person uses the present time")
        with as_default(databases.here), refusal, connection.schema_editor() as editor:
            migration.apply(ProjectState(), editor)


def test_a_text_is_not_taken_for_the_clock(databases: Any) -> None:
    model = model_with(
        "Call", {"when": models.TextField()}, models.Index("when", condition=Q(when="now()"), name="i")
    )
    assert databases.same(lambda: model.objects.create(when="now()").when, model).value == "now()"


PERSON = """
class Person(models.Model):
    born = models.DateTimeField()
    class Meta:
        constraints = [models.CheckConstraint(condition=models.Q(born__lte=models.functions.Now()), name="timely")]
"""


def test_old_migrations_pass_once_the_model_has_lost_such_a_constraint(tmp_path: Path) -> None:
    project = site(tmp_path, PERSON)
    project.use("on", SWITCH)
    migrate = "from django.core.management import call_command as do; do('makemigrations', 'shop'); do('migrate')"
    assert "timely of shop_person" in messages(project)["W051"]
    assert "timely of shop_person" in project.shell(f"try: {migrate}\nexcept Exception as error: print(error)")
    source = tmp_path / "shop/models.py"
    source.write_text(source.read_text().partition("    class Meta")[0])
    assert "saved 1" in project.shell(
        f"{migrate}; print('saved', Person.objects.create(born='2000-01-01 00:00Z').pk)"
    )


# ---- fixed offsets


@pytest.mark.parametrize("minutes", [120, -210])
@pytest.mark.parametrize("year", [1950, 2026])
def test_a_fixed_offset_shifts_the_times_of_any_year(databases: Any, minutes: int, year: int) -> None:
    zone, when = timezone.get_fixed_timezone(minutes), datetime(year, 7, 1, 23, tzinfo=UTC)

    def parts() -> Any:
        Appointment.objects.create(when=when)
        with timezone.override(zone):
            return Appointment.objects.values_list(TruncDate("when"), ExtractHour("when"), TruncHour("when")).get()

    local = when.astimezone(zone)
    assert databases.answers(parts, Appointment)[1].value == [local.date(), local.hour, local.replace(minute=0)]
