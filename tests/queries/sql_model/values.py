"""The constants of each type.

``TYPE.literal`` is SQL, and ``TYPE.value`` is Python, which ``TYPE.param`` passes as a parameter. ``TYPE.loose`` may
lack a type, so it stands only where PostgreSQL can infer one.
"""

from __future__ import annotations

from .grammar import ALL, add, words

words("int.literal", "0  1  2  3  4  7  10  100  (-1)  (-7)")
words("int.value", "0  1  2  3  4  25  -7")
words("int.quoted", "'4'  '-7'")
words("big.literal", "5000000000  3::bigint  (-3000000000)")
words("big.value", "5000000000  -3000000000  2**53 + 1")
words("big.quoted", "'3'  '5000000000'")
words("num.literal", "0.1  2.5  10.00  19.99  1.19  100.0  0.005  (-1.15)")
words("num.value", "Decimal('19.99')  Decimal('0.10')  Decimal('2.5')  Decimal('-1.150')  Decimal('10.0')")
words("num.quoted", "'19.99'  '10'")
words("float.literal", "2.5::float8  0.25::float8  CAST(3 AS double precision)  (-0.5)::float8")
words("float.value", "2.5  0.5  -1.25  100.0")
words("float.quoted", "'2.5'  '1e2'")
words("text.literal", "'adam'  'Émile'  'ÖL'  'a'  ''  ' x '  'Zoe'  'O''Neil'  '50%'  'a,b'  'b'::text  text 'red'")
words("text.value", """'adam'  'émile'  'Zoe'  'a'  ''  "O'Neil"  'Straße 12'  '100%'  'what?'""")
words("text.quoted", "'adam'  'Émile'")
words("bool.literal", "true  false  TRUE")
words("bool.value", "True  False")
words("bool.quoted", "'t'  'false'  'yes'")
words("date.literal", "DATE '2026-07-01'  '2024-02-29'::date  DATE '2026-01-31'  CAST('2025-12-31' AS date)")
words("date.value", "date(2026, 7, 1)  date(2024, 2, 29)  date(2026, 1, 1)")
words("date.quoted", "'2026-07-01'  '2025-12-31'")
words(
    "stamp.literal",
    """TIMESTAMPTZ '2026-07-01 12:00:00+00'  '2026-07-01 14:00+02'::timestamptz  '2026-01-31'::timestamptz
    TIMESTAMP WITH TIME ZONE '2025-12-31 23:30:15.25'""",
)
words(
    "stamp.value",
    """datetime(2026, 7, 1, 12, tzinfo=UTC)  datetime(2026, 7, 1, 14, tzinfo=BERLIN)
    datetime(2026, 1, 1, tzinfo=BERLIN)  datetime(2024, 2, 29, 8, 5, 9, 123, tzinfo=UTC)""",
)
words("stamp.quoted", "'2026-07-01'  '2026-07-01 12:00'  '2026-07-01T14:00:00+02:00'  '2026-03-29T00:30:00Z'")
words("time.literal", "TIME '12:00'  '08:05:09'::time  TIME '23:30:00.5'")
words("time.value", "time(12)  time(8, 5, 9)  time(0)")
words("time.quoted", "'12:00'  '17:45:00'")
words(
    "span.literal",
    """INTERVAL '1 hour'  INTERVAL '1 day'  '90 minutes'::interval  INTERVAL '2 days 3 hours'  INTERVAL '-30 seconds'
    INTERVAL '1 week'  INTERVAL '01:30:00'  INTERVAL '3' DAY  INTERVAL '1.5 hours'""",
)
words(
    "span.value", "timedelta(hours=1)  timedelta(days=7)  timedelta(0)  timedelta(seconds=90.5)  timedelta(hours=-2)"
)
words("span.quoted", "'1 hour'  '26:00:00'")
words("uuid.quoted", "'abcdef00-0000-4000-8000-00000000000a'  '1BCDEF00000040008000000000000001'")
words("uuid.literal", "<uuid.quoted>::uuid  UUID <uuid.quoted>")
words("uuid.value", "UUID(int=7)  UUID('1bcdef00-0000-4000-8000-000000000001')")
words("json.quoted", """'{"n": 3}'  '{}'  '{"s":"x","b":true}'  '{"l": [1]}'  '{"o": {"k": "Öl"}, "f": 1.5}'""")
words("json.literal", "<json.quoted>::jsonb  CAST(<json.quoted> AS jsonb)")
words("json.value", "Jsonb({'n': 3})  Jsonb({'s': 'Émile', 'l': [2, None]})  Jsonb({})  Jsonb({'b': False})")
words("ints.quoted", "'{1,2,3}'  '{}'  '{4}'  '{3, -7}'")
words("ints.literal", "ARRAY[1, 2, 3]  ARRAY[4]  <ints.quoted>::integer[]  ARRAY[]::integer[]  ARRAY[2, NULL]")
words("ints.value", "[1, 2, 3]  [4]  [3, 25, 0]  []")
words("texts.quoted", """'{red}'  '{}'  '{a,b}'  '{"a b",Öl}'""")
words("texts.literal", "ARRAY['red', 'Öl']  ARRAY['a']  <texts.quoted>::text[]  ARRAY['adam', 'Zoe']")
words("texts.value", "['red']  ['a', 'b']  ['adam', 'Émile', 'a b']  []")

add("$.param", "`<$.value>`", types="int big num float text bool date stamp time span uuid json")
add("$.param", "`<$.value>`::$sql", types="ints texts")
add("$.loose", "3x <$.quoted>\n2x <$.literal>\n4x <$.param>\n0.3x NULL\n0.3x <null.param>", types=ALL)
add("null.param", "`None`")
add("null.literal", "NULL")

words("count", "0  1  2  3  5  <count.param>  <count.param>")
words("count.param", "`1`  `2`  `4`")
words("count.literal", "1  2  4")
words("signed", "3x <count>  (-1)  (-2)")
words("positive", "1  2  3  <count.param>")
words("digits", "'12'  ' 7 '  '-3'  <digits.param>")
words("digits.param", "`'42'`")
words("digits.literal", "'42'")
words("pattern", r"'a%'  '%MILE'  '_mile'  '%l%'  'É%'  '%\%%'  '%\_%'  'Z__'  '%'  3x <pattern.param>")
words("pattern.param", "`'%a%'`  `'é%'`  `'ö%'`  `'ADAM'`")
words("pattern.literal", "'%a%'")
words("regex", r"'^a'  'mile'  '[A-Z]'  '\d+'  '^(adam|zoe)'  'É'  '\s'  '[[:alpha:]]{4}'  'a.*m'  <regex.param>")
words("regex.param", "`'^[a-z]+'`  `'l+'`")
words("regex.literal", "'l+'")
words("separator", "','  ' '  'a'  ', '")
words("member", "'n'  's'  'b'  'l'  'o'  'f'  'z'  'missing'")
words("path", "'{o,k}'  '{l,0}'  '{n}'  '{l,-1}'  '{missing,k}'  ARRAY['o', 'k']")
words("zone", "'UTC'  'Europe/Berlin'  'America/New_York'  'Asia/Kolkata'")
words("months", "INTERVAL '1 month'  INTERVAL '1 year'  INTERVAL '3 months'  '1 year 2 months 3 days'::interval")
words("unit", "'year'  'quarter'  'month'  'week'  'day'  'hour'  'minute'  'second'")
words("date.part", "year  month  day  dow  isodow  doy  week  quarter  isoyear  epoch")
words("stamp.part", "3x <date.part>  hour  minute  second")
words("time.part", "hour  minute  second")
words(
    "date.format",
    """'YYYY-MM-DD'  'YYYY-MM'  'DD.MM.YY'  'Mon DD, YYYY'  'FMMonth YYYY'  'Dy'  'Day'  'IYYY-IW'  'YYYY "Q"Q'""",
)
words("stamp.format", """2x <date.format>  'HH24:MI'  'YYYY-MM-DD"T"HH24:MI:SS'  'HH12:MI AM'  'SS.MS'  'SS.US'""")
words("compare", "3x =  <>  !=  <  <=  >  >=")
words("sign", "+  -")
