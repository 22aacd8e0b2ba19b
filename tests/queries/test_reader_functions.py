"""The functions `pg3_*` give PostgreSQL's answer or its kind of error, or else refuse. They never give another."""

import json
import os
import random
from contextlib import closing, contextmanager
from datetime import datetime, timedelta
from functools import partial
from itertools import product

import apsw
import pytest
from django import db

from django_raftsqlite.backend import functions
from django_raftsqlite.backend.functions import intervals, text_edits
from django_raftsqlite.backend.functions import json as jsonb
from django_raftsqlite.core.exceptions import DataError, NotSupportedError, ProgrammingError
from django_raftsqlite.core.sqlite.determinism.functions import FunctionRegistry
from tests.support.seeds import choose_seed

from .databases import as_default

CALLS = int(os.environ.get("RAFTSQLITE_CALLS", "400"))
ZONES = ["UTC", "Europe/Berlin", "America/St_Johns", "Asia/Kathmandu", "America/Sao_Paulo"]


@pytest.fixture
def rng():
    return random.Random(choose_seed())


@pytest.fixture(scope="module")
def call():
    """A function that calls a registered function by its name."""
    with closing(apsw.Connection(":memory:")) as connection:
        functions.register(FunctionRegistry(connection))
        yield lambda name, *values: connection.execute(f"SELECT {name}({', '.join('?' * len(values))})", values).get


@pytest.fixture
def compare(databases):
    """A function that compares a Python function with an SQL expression, and returns how many cases it refused."""

    def refusals(function, sql, cases, stored=lambda value: value):
        refused = 0
        for case in cases:
            try:
                with databases.postgresql.cursor() as cursor:
                    (value,) = cursor.execute(f"SELECT {sql}", dict(zip("abcd", case, strict=False))).fetchone()
                expected = None if value is None else stored(value)
            except (db.DataError, db.ProgrammingError) as error:
                expected = f"raises {type(error).__name__}"
            try:
                seen = function(*case)
            except (DataError, ProgrammingError) as error:
                seen = f"raises {type(error).__name__}"
            except NotSupportedError:
                refused += 1
                continue
            assert seen == expected, case
        return refused

    with as_default(databases.postgresql):
        yield refusals


@pytest.fixture
def same(compare, call):
    """A function that asserts that a registered function answers all cases as an SQL expression does."""

    def check(name, sql, cases, stored=lambda value: value):
        assert compare(lambda *case: call(name, *case), sql, cases, stored) == 0

    return check


def draw(make):
    return [make() for _ in range(CALLS)]


def pieces(rng, choices, most):
    return "".join(rng.choices(choices, k=rng.randint(0, most)))


# ---- intervals and moments

EVERYDAY_INTERVALS = ["1 day", "2 weeks 3 hours", "1.5 hours", "1 mon", "1 year -2 days", "1 day 02:03:04", "02:03"]
EVERYDAY_INTERVALS += ["30m", "1d", "1h30m", "@ 1 day ago", "P1DT2H", "1", "-1.5", "3 4:05:06", "1 Day, 2 HOURS"]
EVERYDAY_INTERVALS += ["", "soon", "1 dya", "1 day 1 day", "00:61", "3000000000 days", "250 milliseconds", "1:2.5"]
WORDS = "us microseconds ms s secs m min h hours d days w weeks mon months y years decades c mils quarter x"
PARTS = (
    "(SELECT ARRAY[extract(year FROM i) * 12 + extract(month FROM i), extract(day FROM i), "
    "extract(epoch FROM i - date_trunc('day', i)) * 1000000] FROM (SELECT INTERVAL %(a)s {} AS i) AS t)"
)


def number(rng):
    return rng.choice(["", "", "-"]) + str(
        rng.choice([rng.randrange(70), round(rng.uniform(0, 9), rng.randint(1, 8))])
    )


def interval(rng):
    if rng.random() < 0.2:
        return "P" + "".join(each if each == "T" else (number(rng) + each) * rng.randrange(2) for each in "YMWDTHMS")
    fields = []
    for _ in range(rng.randint(1, 3)):
        clock = f"{rng.choice(['', '-', '+'])}{rng.randrange(40)}:{rng.randrange(62):02d}"
        amount = number(rng) + rng.choice(["", " "]) + rng.choice(WORDS.split())
        fields.append(rng.choice([*[amount] * 5, number(rng), clock + rng.choice(["", ":07", ":60", ":1.25", ".5"])]))
    return (
        rng.choice(["", "", "@ "]) + rng.choice([" ", " ", " ", ", ", ""]).join(fields) + rng.choice(["", "", " ago"])
    )


def moment(rng):
    year = rng.choice([rng.randint(1990, 2030), rng.randint(1990, 2030), rng.randint(200, 9000)])
    day = datetime(year, rng.randint(1, 12), 1) + timedelta(rng.choice([-3, -2, -1, 0, rng.randrange(28)]))
    time = timedelta(seconds=rng.randrange(86400), microseconds=rng.choice([0, rng.randrange(10**6)]))
    return str(rng.choice([day.date(), day + time, day + time]))


@pytest.mark.parametrize("unit", ["second", "minute", "hour", "day", "month", "year"])
def test_an_interval_has_the_same_months_days_and_microseconds(compare, rng, unit):
    def refusals(texts):
        return compare(lambda text: intervals.parse(text, unit), PARTS.format(unit), zip(texts), tuple)

    assert refusals(EVERYDAY_INTERVALS) == 0
    assert refusals(draw(lambda: interval(rng))) < CALLS / 5


def test_an_interval_is_a_duration_unless_it_has_months(compare, call):
    sql = "extract(epoch FROM %(a)s::interval) * 1000000"
    assert compare(lambda text: call("pg3_interval", text), sql, zip([*EVERYDAY_INTERVALS, None])) == 2


def test_adding_months_keeps_the_day_within_the_month(same, rng):
    cases = draw(lambda: (moment(rng), rng.choice([None, *range(-30, 30)])))
    same("pg3_add_months", "%(a)s::timestamp + make_interval(months => %(b)s)", cases, str)


def test_an_age_has_the_same_parts(same, rng):
    cases = draw(lambda: (rng.choice(["year", "month", "day", "day", "hour", "minute"]), moment(rng), moment(rng)))
    same("pg3_age_part", "date_part(%(a)s, age(%(b)s::timestamp, %(c)s::timestamp))", cases)


def test_a_cast_to_timestamp_ignores_an_offset(same, rng):
    texts = [moment(rng) for _ in range(CALLS)]
    texts = [text + rng.choice(["", "Z", "+02", "-03:30", " +1545", "+16"]) * (" " in text) for text in texts]
    same("pg3_timestamp", "%(a)s::text::timestamp", zip([*texts, "2026-02-30", "x", "2026-1-2T3:04", None]), str)


@pytest.mark.parametrize("text", ["Jan 2 2026", "today", "2026-01-02 24:00", "2026-01-02 23:59:60"])
def test_a_timestamp_that_only_postgresql_reads_is_refused(call, text):
    with pytest.raises(NotSupportedError, match="this form of a timestamp"):
        call("pg3_timestamp", text)


def test_a_date_is_made_of_valid_parts(same, rng):
    cases = draw(lambda: (rng.choice([0, 1, 1900, 2024, 9999, None]), rng.randint(0, 13), rng.randint(-1, 32)))
    same("pg3_make_date", "make_date(%(a)s, %(b)s, %(c)s)", cases, str)


def test_seconds_since_1970_become_a_local_time(same, rng):
    cases = draw(lambda: (round(rng.uniform(-2e9, 4e9), rng.choice([0, 3, 7])), rng.choice(ZONES)))
    same("pg3_from_epoch", "to_timestamp(%(a)s::float8) AT TIME ZONE %(b)s", [*cases, (1e300, "UTC")], str)


PATTERNS = """
YYYY YYY YY Y Y,YYY MM DD DDD D ID IDDD HH HH12 HH24 MI SS SSSS MS US FF2 AM PM A.M. BC B.C. MONTH MON DAY DY RM Q WW
W IW IYYY IYY IY I J CC TZ OF TZH TZM FX FM FM FM TH TH SP
"""
FORMAT_PIECES = [*PATTERNS.split(), *PATTERNS.lower().split(), "Month", "Mon", "Day", "Dy", *'   -:/,""\\éT1']


@contextmanager
def in_zone(connection, zone):
    with connection.cursor() as cursor:
        cursor.execute("SET TIME ZONE %s", [zone])
        try:
            yield
        finally:
            cursor.execute("SET TIME ZONE 'UTC'")


@pytest.mark.parametrize("zone", [None, *ZONES])
def test_a_moment_is_formatted_alike(databases, compare, call, rng, zone):
    def formatted(text, template):
        return call("pg3_to_char", text, template, zone)

    sql = f"to_char(%(a)s::{'timestamptz' if zone else 'timestamp'}, %(b)s)"
    cases = draw(lambda: (moment(rng), pieces(rng, FORMAT_PIECES, 8)))
    with in_zone(databases.postgresql, zone or "UTC"):
        assert compare(formatted, sql, cases) < CALLS / 20


def test_the_offset_of_a_repeated_hour_is_not_guessed(call):
    assert call("pg3_to_char", "2026-10-25 02:30:00", "HH24:MI", "Europe/Berlin") == "02:30"
    with pytest.raises(NotSupportedError, match="format the time in UTC"):
        call("pg3_to_char", "2026-10-25 02:30:00", "HH24:MI OF", "Europe/Berlin")


# ---- JSON

STEPS = ["a", "a", "b", "é", "", "0", "0", "1", "-1", "-3", " +01", "1 ", "9999999999", None]


def document(rng, depth=3):
    kind = rng.choice(["scalar", "array", "object", "object"]) if depth else "scalar"
    if kind == "scalar":
        return rng.choice([None, None, True, 0, 1, 2.5, 2.0, "a", "1", "é"])
    values = [document(rng, depth - 1) for _ in range(rng.randrange(4))]
    return values if kind == "array" else {rng.choice(STEPS[:8]): each for each in values}


@pytest.mark.parametrize(
    ("name", "sql", "operand"),
    [
        ("key", "%(a)s::jsonb -> %(b)s::text", "text"),
        ("path", "%(a)s::jsonb #> ARRAY(SELECT jsonb_array_elements_text(%(b)s))", "array"),
        ("concat", "%(a)s::jsonb || %(b)s::jsonb", "json"),
        ("remove", "%(a)s::jsonb - %(b)s::text", "text"),
        ("remove", "%(a)s::jsonb - %(b)s::int", "integer"),
        ("remove_keys", "%(a)s::jsonb - ARRAY(SELECT jsonb_array_elements_text(%(b)s))", "array"),
        ("remove_path", "%(a)s::jsonb #- ARRAY(SELECT jsonb_array_elements_text(%(b)s))", "array"),
        ("strip_nulls", "jsonb_strip_nulls(%(a)s)", "none"),
        (
            "expect",
            "(SELECT %(a)s::jsonb FROM (SELECT count(*) FROM jsonb_each(%(a)s)) t WHERE count >= 0)",
            "object",
        ),
        (
            "expect",
            "(SELECT %(a)s::jsonb FROM (SELECT count(*) FROM jsonb_array_elements(%(a)s)) t WHERE count >= 0)",
            "list",
        ),
    ],
)
def test_json_is_edited_alike(same, rng, name, sql, operand):
    def text():
        return jsonb.canonical(json.dumps(document(rng)))

    operands = {
        "text": lambda: [rng.choice(STEPS)],
        "integer": lambda: [rng.randint(-4, 4)],
        "array": lambda: [json.dumps(rng.choices(STEPS, k=rng.randrange(4)))],
        "json": lambda: [text()],
        "object": lambda: ["object"],
        "list": lambda: ["array"],
        "none": list,
    }
    same(f"pg3_json_{name}", f"({sql})::text", draw(lambda: (text(), *operands[operand]())), jsonb.canonical)


# ---- numbers


def number_format(rng):
    whole = pieces(rng, "99990,G", 6) + rng.choice("90")
    marks = [*whole, *rng.choice(["", rng.choice(".D") + pieces(rng, "990", 3) + rng.choice("90")])]
    for extra in rng.choices(["FM", "FM", "fm", "S", "MI", " ", "$", "%", '"kg 9"', '\\"', "é", ".", ","], k=3):
        if rng.random() < 0.6:
            marks.insert(rng.choice([0, len(marks), rng.randint(0, len(marks))]), extra)
    return "".join(marks)


def test_a_number_is_formatted_alike(compare, call, rng):
    def decimal():
        return f"{rng.choice([0, 1, 1, -1, -1]) * rng.random() * 10 ** rng.randint(-3, 6):.{rng.randrange(5)}f}"

    def refusals(cases):
        return compare(partial(call, "pg3_number_to_char"), "to_char(%(a)s::numeric, %(b)s)", cases)

    everyday = ["FM999,999.00", "9G999D99", "000", "S999", "999MI", "FM990.0%", '$99.99" each"', "", None]
    assert refusals([(decimal(), template) for template in everyday]) == 0
    assert refusals(draw(lambda: (decimal(), number_format(rng)))) < CALLS / 4


def test_percentiles_are_alike(same, rng):
    def fraction():
        return rng.choice([0, 1, 0.5, 0.9, 0.95, 0.1, rng.random(), rng.random(), -0.1, 1.5, None])

    def values():
        return json.dumps(sorted(rng.choice([rng.uniform(-9, 1e6), 3]) for _ in range(rng.randrange(12))))

    ordered = "(%(b)s::float8) WITHIN GROUP (ORDER BY x::float8) FROM"
    sql = f"(SELECT percentile_cont{ordered} jsonb_array_elements_text(%(a)s) x)"
    same("pg3_percentile_cont", sql, draw(lambda: (values(), fraction())))
    sql = f"(SELECT percentile_disc{ordered} generate_series(0, %(a)s - 1) x)"
    same("pg3_percentile_place", sql, draw(lambda: (rng.randrange(31), fraction())))


# ---- text

EVERYDAY_PATTERNS = r"""
[^0-9] \s+ ^(\w+)@(.*)$ ^https?://(www\.)? ^https?://(?:www\.)?([^/]+) ^\s+|\s+$ <[^>]*> <.*?> ^(.*)\.(.*)$ .*/ \d+
(\d{3})(\d{2}) \.(jpg|jpeg|png)$ (http|https):// \s*,\s* (^|\s)a \ya\y [0-9]+(\.[0-9]+)? (?<=@)\w+ x* (?n)^. ( é+
"""
TEXTS = ["", " a  b, c ", "Zoë@É.org", "https://www.a.b/c.jpeg", "HTTP://www./", "<b>12345.60</b>\na", None]
REPLACE = "regexp_replace(%(a)s::text, %(b)s::text, %(c)s::text, %(d)s::text)"
SUBSTRING = "substring(%(a)s::text FROM %(b)s::text)"


def pattern(rng, depth=2):
    def part():
        if rng.random() < 0.1:
            return rng.choice(["^", "$", r"\y", "(?=a)", "(?<!b)", "(?!(c))"])
        atom = rng.choice([*"aabbcA .", "[ab]", "[^a]", r"\w"])
        if depth and rng.random() < 0.3:
            atom = f"{rng.choice(['(', '(', '(?:'])}{pattern(rng, depth - 1)})"
        return atom + rng.choice([*[""] * 12, *"**++??", "{2}", "{1,2}", "{1,1}", rng.choice(["*?", "+?", "??"])])

    return "|".join("".join(part() for _ in range(rng.randint(0, 4))) for _ in range(rng.choice([1, 1, 1, 2])))


def test_words_get_capitals_alike(same, rng):
    same("pg3_initcap", "initcap(%(a)s::text)", draw(lambda: (pieces(rng, "aBzZ1 _-'éÉßǆǅİıΣς中²٣ⓐ😀\u0301", 9),)))


def test_everyday_patterns_extract_and_replace_alike(same):
    cases = list(product(TEXTS, EVERYDAY_PATTERNS.split()))
    same("pg3_regexp_substring", SUBSTRING, cases)
    flagged = [(*case, r"[\2\1\&\\1\x\0]", flags) for case in cases for flags in ("", "g", "gi", "ic", "z")]
    same("pg3_regexp_replace", REPLACE, flagged)


def test_a_pattern_finds_the_same_match_or_is_refused(compare, call, rng):
    drawn = draw(lambda: pattern(rng))
    cases = [(pieces(rng, "aaabbcA é", 12), each) for each in drawn for _ in range(4)]
    assert compare(partial(call, "pg3_regexp_substring"), SUBSTRING, cases) < len(cases) * 0.6
    flagged = [(*case, r"<\&|\1|\2|\3>", rng.choice(["", "g", "g", "gi"])) for case in cases]
    assert compare(partial(call, "pg3_regexp_replace"), REPLACE, flagged) < len(cases) * 0.6


@pytest.mark.parametrize("unsure", ["a|ab", "[ab]*(bc)?", "a*?b*", "(a|b)c*?", r"(a)\1", "(?:(a)|b)+", "(a+)+"])
def test_a_pattern_that_could_match_otherwise_is_refused(call, unsure):
    with pytest.raises(NotSupportedError, match="might choose another match"):
        call("pg3_regexp_substring", "abc", unsure)


def test_a_long_text_is_replaced_alike(same):
    same("pg3_regexp_replace", REPLACE, [("zoë@x, " * 20_000, each, r"\2", "g") for each in (r"(\w+)@(\w+),", "a+b")])


def test_a_slow_search_ends_at_the_limit():
    replace = text_edits.searching_functions(0.2)["pg3_regexp_replace", 4]
    with pytest.raises(TimeoutError, match=r"more than 0.2 s for one text: 'a\*a\*"):
        replace("a" * 500, "a*" * 12 + "b", "", "g")


def test_a_replacement_cannot_use_up_the_memory(call, monkeypatch):
    monkeypatch.setattr(text_edits, "MAX_CHARACTERS", 100)
    monkeypatch.setattr(text_edits, "MAX_CAPTURES", 20)
    assert call("pg3_regexp_replace", "a" * 20, "a", "12345", "g") == "12345" * 20
    with pytest.raises(DataError, match="too large"):
        call("pg3_regexp_replace", "a" * 20, "a", "123456", "g")
    with pytest.raises(NotSupportedError, match="more than 20 matches"):
        call("pg3_regexp_replace", "a" * 21, "a", "", "g")


def test_a_date_is_read_alike(compare, call, rng):
    def case():
        fields = rng.sample(["YYYY", *rng.sample(["MM", "dd"], rng.choice([1, 2, 2]))], 2)
        fields += {"YYYY", "MM", "dd"}.difference(fields) if rng.random() < 0.8 else []
        values = {"YYYY": rng.choice([2023, 2024, 24]), "MM": rng.randint(0, 13), "dd": rng.randint(0, 32)}
        separator = rng.choice(["-", "/", ".", " ", "", ". "])
        digits = [str(values[field]).zfill(rng.choice([len(field), len(field), 0])) for field in fields]
        text = rng.choice([*[separator] * 6, "-", " "]).join(digits)
        return rng.choice([*[""] * 8, " ", "x"]) + text + rng.choice(["", "", " 10:30", "T1"]), separator.join(fields)

    assert compare(partial(call, "pg3_to_date"), "to_date(%(a)s, %(b)s)::text", draw(case)) < CALLS / 3
