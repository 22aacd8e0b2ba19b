"""The templates of SQL's expressions. They seldom fail, since the mistakes are drawn on purpose elsewhere."""

from __future__ import annotations

from .grammar import ALL, ORDERED, SCALARS, add, words

add("any", "<$>", types=ALL)
add("any", "2x <bool>\n0.5x <naive>\n0.5x <mixed>", weight=0.07)
add("key", "<$!>", types=SCALARS)
add("key", "<$!>", types="json ints texts", weight=0.04)
add("key", '(<text!> COLLATE "C")', weight=0.04)
add(
    "mixed",
    """
    ARRAY[<$!>, <$>]
    ARRAY(SELECT <$!@s> FROM part s WHERE <bool@s> ORDER BY s.id)
    <$.loose>
    """,
    types=SCALARS,
)
add(
    "$",
    """
    CASE WHEN <bool> THEN <$!> ELSE <$> END
    0.5x CASE WHEN <bool> THEN <$!> WHEN <bool> THEN <$.loose> END
    0.5x CASE <int> WHEN 4 THEN <$!> WHEN <int> THEN <$> ELSE <$.loose> END
    0.3x CASE <text> WHEN 'adam' THEN <$!> ELSE <$> END
    COALESCE(<$!>, <$>)
    0.5x COALESCE(<$!>, <$.loose>)
    0.5x NULLIF(<$!>, <$>)
    0.2x (SELECT <$!@s> FROM part s WHERE s.id = <positive>)
    0.3x (SELECT <$!@s> FROM part s WHERE s.parent_id = <int> ORDER BY s.id DESC LIMIT 1)
    0.3x (SELECT <$!@s> FROM part s WHERE <bool@s> ORDER BY <key@s><direction>, s.id LIMIT 1)
    0.2x CAST(<$> AS $sql)
    """,
    types=ALL,
    weight=0.6,
)
add(
    "$",
    """
    GREATEST(<$!>, <$>)
    LEAST(<$!>, <$>, <$.loose>)
    0.5x (SELECT max(<$!@s>) FROM part s WHERE s.maker_id = <int>)
    """,
    types=ORDERED,
    weight=0.5,
)
add(
    "int",
    """
    3x (<int> <sign> <int>)
    (<int> * <int>)
    (<int> / NULLIF(<int>, 0))
    (<int> / <positive>)
    (<int> % <positive>)
    (- <int!>)
    (<int> & <int>)
    (<int> | <int>)
    (<int> # <int>)
    (<int> << <count>)
    (<int> >> <count>)
    abs(<int>)
    mod(<int>, <positive>)
    length(<text>)
    char_length(<text>)
    position(<text> IN <text>)
    strpos(<text>, <separator>)
    ascii(<text>)
    2x (<date> - <date>)
    (<num>)::integer
    (<float>)::int
    (<int>)::smallint
    (<bool>)::integer
    CAST(<digits> AS integer)
    (<json.column> ->> 'n')::integer
    0.5x (<json.column> -> 'n')::integer
    extract(year FROM <date>)::int
    jsonb_array_length(<json.column> -> 'l')
    array_length(<ints>, 1)
    cardinality(<texts>)
    array_position(<ints>, <int>)
    array_position(<texts>, <text>)
    (<ints>)[<count>]
    (SELECT count(*) FROM part s WHERE s.parent_id = <int>)::integer
    """,
)
add(
    "big",
    """
    2x (<big> <sign> <int>)
    (<big> / <positive>)
    (<big> % 1000)
    (<big> & <int>)
    (<big> >> <count>)
    abs(<big>)
    (<int>)::bigint
    (<num>)::bigint
    (<int> * 5000000000)
    2x (SELECT count(*) FROM part s WHERE <bool@s>)
    (SELECT sum(<int!@s>) FROM part s WHERE s.maker_id = <int>)
    """,
)
add(
    "num",
    """
    3x (<num> <sign> <num>)
    (<num> <sign> <int>)
    2x (<num> * <num>)
    2x (<int> * <num>)
    (<num> / NULLIF(<num>, 0))
    (<num> / <positive>)
    (<int> / 2.0)
    (<num> % <positive>)
    (- <num!>)
    0.5x (<num> ^ 2)
    abs(<num>)
    ceil(<num>)
    ceiling(<num>)
    floor(<num>)
    round(<num>)
    2x round(<num>, <signed>)
    trunc(<num>)
    trunc(<num>, <count>)
    sign(<num>)
    mod(<num>, 0.3)
    0.5x power(<num>, <count>)
    0.3x sqrt(abs(<num>))
    0.2x ln(abs(<num>) + 1)
    0.2x log(abs(<num>) + 1)
    0.2x exp(<num> % 3)
    (<int>)::numeric
    (<float>)::numeric(12, 3)
    CAST(<num> AS numeric(10, 1))
    <digits>::numeric
    (<json.column> ->> 'f')::numeric
    2x extract(<stamp.part> FROM <stamp>)
    extract(<date.part> FROM <date>)
    0.5x extract(<stamp.part> FROM <naive>)
    0.5x extract(<time.part> FROM <time>)
    extract(epoch FROM <span>)
    (SELECT sum(<num!@s>) FROM part s WHERE s.maker_id = <int>)
    """,
)
add(
    "float",
    """
    2x (<float!> <sign> <float>)
    (<float!> * <num>)
    (<int> * <float!>)
    (<float!> / NULLIF(<int>, 0))
    (- <float!>)
    (<int> ^ 2)
    abs(<float>)
    ceil(<float>)
    floor(<float>)
    floor(<int>)
    round(<float>)
    trunc(<float>)
    sign(<float>)
    power(<float!>, <count>)
    sqrt(abs(<float!>))
    sqrt(abs(<int>))
    exp(LEAST(<float!>, 3))
    ln(abs(<float!>) + 1)
    log(abs(<float!>) + 1)
    pi()
    sin(<float>)
    cos(<float>)
    tan(<float>)
    asin(sin(<float>))
    acos(cos(<float>))
    atan(<float>)
    atan2(<float>, <positive>)
    cot(abs(<float>) + 1)
    degrees(<float>)
    radians(<float>)
    (<int>)::float8
    (<num>)::float
    <digits>::double precision
    2x date_part('<stamp.part>', <stamp>)
    date_part('<date.part>', <date>)
    date_part('epoch', <span>)
    """,
)
add(
    "text",
    """
    3x (<text> || <text>)
    (<text!> || <int>)
    2x lower(<text>)
    2x upper(<text>)
    left(<text>, <signed>)
    right(<text>, <signed>)
    lpad(<text>, <count>)
    lpad(<text>, 8, '0')
    rpad(<text>, 7, 'é-')
    trim(<text>)
    trim(<side> 'a' FROM <text>)
    btrim(<text>, 'a ')
    ltrim(<text>)
    rtrim(<text>, 'em ')
    substr(<text>, <signed>)
    substr(<text>, <count>, <count>)
    substring(<text!> FROM <count> FOR <count>)
    substring(<text!>, <positive>)
    replace(<text>, <separator>, <text>)
    reverse(<text>)
    repeat(<text>, <count>)
    split_part(<text>, <separator>, <positive>)
    translate(<text>, 'aÉl', 'Äe')
    concat(<text>, <text>)
    concat(<text>, ' ', <printed>)
    concat_ws(<separator>, <text>, <printed>, <text>)
    md5(<text>)
    chr(abs(<int>) % 26 + 65)
    0.3x chr(233)
    initcap(<text>)
    regexp_replace(<text>, <regex>, '-')
    regexp_replace(<text>, <regex>, '', <flags>)
    0.5x regexp_replace(<text>, '(a)(.)', '\\2\\1')
    3x (<printed>)::text
    CAST(<text> AS varchar(3))
    (<int>)::varchar(20)
    2x to_char(<stamp>, <stamp.format>)
    to_char(<date>, <date.format>)
    0.5x to_char(<naive>, <stamp.format>)
    2x (<json> ->> <member>)
    (<json> -> 'l' ->> <signed>)
    (<json> #>> <path>)
    jsonb_typeof(<json.part>)
    jsonb_extract_path_text(<json>, 'o', 'k')
    array_to_string(<texts>, <separator>)
    array_to_string(<ints>, '-', '?')
    (<texts>)[<count>]
    """,
)
words("side", "BOTH  LEADING  TRAILING")
words("flags", "'g'  'i'  'gi'")
add("printed", "<$>", types="int big num text bool date stamp time uuid")
add("printed", "<$.column>", types="float json ints texts span", weight=0.25)
add(
    "bool",
    """
    8x (<$!> <compare> <$>)
    5x (<$!> <compare> <$.loose>)
    2x (<$> IS <not>NULL)
    (<$!> IS <not>DISTINCT FROM <$>)
    2x (<$!> <not>IN (<$.loose>, <$>))
    """,
    types=SCALARS,
)
add(
    "bool",
    """
    2x (<$!> <not>BETWEEN <$> AND <$.loose>)
    (<$!> <not>IN (SELECT <$!@s> FROM part s WHERE <bool@s>))
    0.7x (<$!> <compare> ANY (SELECT <$!@s> FROM part s))
    0.7x (<$!> <compare> ALL (SELECT <$!@s> FROM part s WHERE <bool@s>))
    0.7x ((<$!>, <int>) <compare> (<$>, <int>))
    0.7x ((<$!>, <int>) <not>IN ((<$>, <int>), (<$.loose>, 4)))
    0.3x ((<$!>, <int>) IN (SELECT <$!@s>, s.n FROM part s))
    """,
    types=ORDERED,
)
add("bool", "(<$!> = ANY(<$.list>))\n0.4x (<$!> <> ALL(<$.list>))", types="int num text date stamp uuid")
add("$.list", "<$.list.param>", types="int num text date stamp uuid")
add("$.list.param", "`[<$.value>, <$.value>]`", types="int num text date stamp uuid")
add("$.list.literal", "ARRAY[<$.literal>, <$.literal>]", types="int num text date stamp uuid")
add(
    "bool",
    """
    (<$> <overlap> <$>)
    (<$!> <overlap> <$.loose>)
    0.5x (<$!> = <$>)
    0.3x (<$> IS <not>NULL)
    """,
    types="ints texts",
)
words("overlap", "@>  <@  &&")
add("not", "<nothing>\nNOT<space>")
add(
    "bool",
    """
    4x (<bool> AND <bool>)
    4x (<bool> OR <bool>)
    2x (NOT <bool>)
    (<bool> IS <not>TRUE)
    (<bool> IS <not>FALSE)
    (<int> <compare> <num>)
    (<num> <compare> <float>)
    0.5x (<big> <compare> <int>)
    (<date> <compare> <stamp>)
    0.3x (<naive> <compare> <stamp>)
    0.5x (<text!> COLLATE "C" <compare> <text>)
    3x (<text> <not>LIKE <pattern>)
    3x (<text> <not>ILIKE <pattern>)
    0.5x (<text> LIKE '%' || <text> || '%')
    (<text> ~ <regex>)
    (<text> ~* <regex>)
    (<text> !~ <regex>)
    (<text> !~* <regex>)
    starts_with(<text>, <text>)
    (<int> = ANY(<ints>))
    (<int> <> ALL(<ints>))
    (<text> = ANY(<texts>))
    (<json!> @> <json.loose>)
    (<json> <@ <json>)
    (<json> ? <member>)
    (<json> ?| ARRAY[<member>, <member>])
    (<json> ?& ARRAY[<member>, <member>])
    (<json!> = <json.loose>)
    (<json> -> 'n' <compare> '3')
    (<json.part> IS <not>NULL)
    (<json.column> ->> 'b')::boolean
    0.5x (<int>)::integer::boolean
    0.3x <bool.quoted>::boolean
    2x (<not>EXISTS (SELECT 1 FROM part s WHERE s.parent_id = <int> AND <bool@s>))
    (<stamp.column> < now())
    (<stamp.column> > CURRENT_TIMESTAMP - INTERVAL '50 years')
    (<date.column> < CURRENT_DATE + 1)
    0.5x (random() BETWEEN 0 AND 1)
    0.5x (length(gen_random_uuid()::text) = 36)
    """,
)
add(
    "date",
    """
    2x (<date> <sign> <int>)
    (<count> + <date>)
    2x (<stamp>)::date
    date(<stamp>)
    CAST(<naive> AS date)
    (<date> + <months>)::date
    0.5x (<date>)::text::date
    """,
)
add(
    "stamp",
    """
    3x (<stamp> <sign> <span>)
    (<span> + <stamp>)
    2x (<stamp> <sign> <months>)
    3x date_trunc(<unit>, <stamp>)
    date_trunc(<unit>, <date>)
    (<date>)::timestamptz
    (<naive> AT TIME ZONE <zone>)
    0.5x (<naive>)::timestamptz
    """,
)
add(
    "naive",
    """
    3x (<stamp> AT TIME ZONE <zone>)
    date_trunc(<unit>, <stamp> AT TIME ZONE <zone>)
    (<stamp>)::timestamp
    (<date>)::timestamp
    (<date> <sign> <span>)
    (<date> <sign> <months>)
    0.5x (<date> + <time>)
    0.5x TIMESTAMP '2026-07-01 12:00'
    """,
)
add("time", "2x (<stamp>)::time\n(<naive>)::time\n(<time> <sign> <span>)")
add(
    "span",
    """
    3x (<stamp> - <stamp>)
    2x (<span> <sign> <span>)
    (<span> * <int>)
    (<int> * INTERVAL '1 day')
    (<span> * 1.5)
    (<span> / 2)
    0.5x (- <span!>)
    0.5x (<time> - <time>)
    """,
)
add("uuid", "(<uuid>)::text::uuid")
add(
    "json",
    """
    2x (<json> || <json>)
    2x (<json> - <member>)
    (<json.column> -> 'o')
    jsonb_set(<json>, '{n}', <json.part>)
    jsonb_set(<json>, '{o,k}', '"new"')
    0.5x jsonb_set(<json>, '{added}', '1', <bool.literal>)
    3x jsonb_build_object('n', <int>, 'v', <encoded>)
    """,
)
# These may be arrays or scalars, which several of the operators above reject.
add(
    "json.part",
    """
    3x (<json> -> <member>)
    (<json> -> 'l' -> <signed>)
    2x (<json> #> <path>)
    jsonb_extract_path(<json>, 'o', 'k')
    2x to_jsonb(<encoded>)
    2x jsonb_build_array(<encoded>, <encoded>)
    0.5x ((<json.column> -> 'l') - 0)
    0.5x ((<json.column> -> 'l') || '[4]')
    """,
)
add("any", "<json.part>", weight=0.08)
add("encoded", "<$!>", types="int num text bool date stamp uuid json ints texts")
add("encoded", "<float.column>", weight=0.05)
add(
    "ints",
    """
    2x ARRAY[<int>, <int>, 1]
    (<ints> || <ints>)
    (<ints> || <int>)
    array_append(<ints>, <int>)
    array_cat(<ints>, <ints>)
    array_remove(<ints>, <int>)
    ARRAY(SELECT s.id FROM part s WHERE <bool@s> ORDER BY s.id DESC)
    0.5x string_to_array('3,4', ',')::integer[]
    0.3x (<ints>)[1:2]
    """,
)
add(
    "texts",
    """
    2x ARRAY[<text>, <text>]::text[]
    (<texts> || <texts>)
    array_append(<texts>, <text>)
    array_cat(<texts>, <texts>)
    array_remove(<texts>, <text>)
    2x string_to_array(<text>, <separator>)
    0.5x (<ints>)::text[]
    """,
)

add("direction", "3x <nothing>\n2x <space>DESC\n<space>ASC NULLS FIRST\n<space>DESC NULLS LAST\n<space>NULLS LAST")
add("filter", "4x <nothing>\n<space>FILTER (WHERE <bool>)")
add("summed", "<$!>", types="int big num")
add("summed", "<float.column>\n0.5x <span.column>", weight=0.15)
add("measured", "<$.column>", types="int num float")
add("foldable", "2x min(<$!>)\n2x max(<$!>)", types=ORDERED)
add(
    "foldable",
    """
    3x count(*)
    count(<any!>)
    4x sum(<summed>)
    3x avg(<summed>)
    bool_and(<bool>)
    bool_or(<bool>)
    every(<bool>)
    bit_and(<int!>)
    bit_or(<int!>)
    0.6x stddev(<measured>)
    0.6x stddev_pop(<measured>)
    0.6x stddev_samp(<measured>)
    0.6x variance(<measured>)
    0.6x var_pop(<measured>)
    0.6x var_samp(<measured>)
    """,
)
# Aggregates and windows stand where the alias "a" is in scope.
add(
    "aggregate",
    """
    16x <foldable><filter>
    count(DISTINCT <key>)<filter>
    sum(DISTINCT <int!>)
    0.5x avg(DISTINCT <num.column>)
    2x string_agg(<text>, <separator> ORDER BY <key><direction>, a.id)<filter>
    string_agg(DISTINCT <text!#k>, ',' ORDER BY <#k>)
    jsonb_agg(<encoded> ORDER BY a.id)<filter>
    COALESCE(sum(<num!>)<filter>, 0)
    round(avg(<num!>), 2)
    (sum(<int!>) / NULLIF(count(<int!>), 0))
    round(100.0 * count(*) FILTER (WHERE <bool>) / NULLIF(count(*), 0), 1)
    (max(<stamp!>) - min(<stamp!>))
    """,
)
add(
    "aggregate",
    "2x array_agg(<$!> ORDER BY <key><direction>, a.id)<filter>\narray_agg(DISTINCT <$!#k> ORDER BY <#k>)",
    types=SCALARS,
)
add("partition", "<nothing>\nPARTITION BY a.maker_id<space>\n0.5x PARTITION BY <key><space>")
add("total", "<partition>ORDER BY <key><direction>, a.id\n0.5x <partition>ORDER BY a.id")
add("tied", "<partition>ORDER BY <key><direction>")
add(
    "frame",
    """
    ROWS BETWEEN <count> PRECEDING AND CURRENT ROW
    ROWS BETWEEN 1 PRECEDING AND 1 FOLLOWING
    ROWS UNBOUNDED PRECEDING
    ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING
    RANGE BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING
    0.3x ROWS BETWEEN 1 FOLLOWING AND 2 FOLLOWING
    0.3x GROUPS BETWEEN 1 PRECEDING AND CURRENT ROW
    """,
)
add(
    "window",
    """
    2x row_number() OVER (<total>)
    rank() OVER (<tied>)
    dense_rank() OVER (<tied>)
    percent_rank() OVER (<tied>)
    cume_dist() OVER (<tied>)
    ntile(<positive>) OVER (<total>)
    2x <foldable><filter> OVER (<partition>)
    2x <foldable> OVER (<tied>)
    3x <foldable><filter> OVER (<total> <frame>)
    0.5x sum(<summed>) OVER (ORDER BY a.n RANGE BETWEEN 3 PRECEDING AND CURRENT ROW)
    0.5x array_agg(<int!>) OVER (<total>)
    0.5x string_agg(<text>, ',') OVER (<total> <frame>)
    (<num!#k> - lag(<#k>) OVER (<total>))
    """,
)
add(
    "window",
    """
    lag(<$!>) OVER (<total>)
    lead(<$!>, <count>) OVER (<total>)
    0.5x lag(<$!>, 1, <$>) OVER (<total>)
    first_value(<$!>) OVER (<total>)
    last_value(<$!>) OVER (<total> <frame>)
    nth_value(<$!>, <positive>) OVER (<total> <frame>)
    """,
    types=ALL,
)
