"""Dates, times and durations."""

from ..grammar import Family
from .base import each

times = Family("times")
DATE_PARTS = "Year IsoYear Quarter Month Week Day WeekDay IsoWeekDay"
times.add("zone.value", "UTC", *each("ZoneInfo('{}')", "Europe/Berlin America/New_York Asia/Kathmandu"))
times.add("date.extract", *each("Extract{}", DATE_PARTS))
times.add("time.extract", *each("Extract{}", "Hour Minute Second"))
times.add("date.trunc", *each("Trunc{}", "Day Year Quarter Month Week"))
times.add("time.trunc", *each("Trunc{}", "Hour Minute Second"))
times.add("any.sign", "+", "-")
times.add_for("date time", "int", "<$.extract>(<$>)", "<$.extract>(<datetime>)", weight=0.6)
times.add_for("date time", "int", "<$.extract>(<datetime>, tzinfo=<zone.value>)", weight=0.5)
times.add("int", "<time.extract>(<duration>)", "ExtractDay(<duration>)", weight=0.5)
times.add("int", "Extract(<datetime>, 'epoch')", "Extract(<duration>, 'epoch')", weight=0.2)
times.add_for("date time", "$", "<$.trunc>(<$>)", "<$.trunc>(<datetime>, output_field=<$.field>)")
times.add_for("date time", "datetime", "<$.trunc>(<datetime>)", "<$.trunc>(<datetime>, tzinfo=<zone.value>)")
times.add("date", "TruncDate(<datetime>)", "TruncDate(<datetime>, tzinfo=<zone.value>)")
times.add("date", "ExpressionWrapper(<date> <any.sign> <duration>, DateField())")
times.add(
    "time", "TruncTime(<datetime>)", "TruncTime(<datetime>, tzinfo=<zone.value>)", "(<time> <any.sign> <duration>)"
)
times.add("datetime", "(<datetime> <any.sign> <duration>)", "(<datetime> <any.sign> <duration.value>)", weight=2)
times.add("datetime", "(<date> <any.sign> <duration>)", "(<duration> + <datetime>)")
times.add_for("datetime date time", "duration", "(<$> - <$>)")
times.add("duration", "(<duration> <any.sign> <duration>)", weight=2)
times.add(
    "duration",
    *each(
        "ExpressionWrapper({}, DurationField())", "<duration> * <int>|<duration> / <int>|<duration> * <float>", "|"
    ),
    "(<datetime> - <date>)",
    weight=0.5,
)
times.add("date.part", *each("{}", "year iso_year quarter month week day week_day iso_week_day"))
times.add("time.part", "hour", "minute", "second")
times.add("part.value", "1", "0", "5", "12", "30", "59", "2024")
times.add_for("date datetime", "$.test", "<date.part>__<any.operator>=<part.value>", "year=2024", "year__gt=2023")
times.add_for("time datetime", "$.test", "<time.part>__<any.operator>=<part.value>")
times.add("datetime.test", "date__<date.test>", "time__<time.test>", "<any.operator>=<date>")
times.add("datetime.test", "range=(Now() - timedelta(days=1), Now())", "lt=Now()", "startswith='2024-05'", weight=0.2)
times.add("date.test", "<any.operator>=<datetime>")
times.add(
    "any.query",
    "<any.rows>.dates('day', 'month')",
    "<any.rows>.datetimes('start', 'day', 'DESC', tzinfo=<zone.value>)",
    weight=0.3,
)
