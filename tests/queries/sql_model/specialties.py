"""The templates of search, of ``json`` (not ``jsonb``), and of the functions and casts that are rarer."""

from __future__ import annotations

from .grammar import ORDERED, add, words

RARE = 0.5

add("int", "octet_length(<text>)\ncharacter_length(<text>)\n(+ <int!>)\n(~ <int!>)", weight=RARE)
add("int", "length(<bytes>)\noctet_length(<bytes>)\njson_array_length(<plain.array>)", weight=RARE)
add("int", "levenshtein(<text>, <text>)\n0.5x levenshtein(<text>, <text>, <count>, 2, <positive>)", weight=RARE)
add("int", "width_bucket(<num!>, -2, 20, <positive>)\nwidth_bucket(<float!>, 50, <count>, 4)", weight=RARE)
add("big", "(~ <big!>)", weight=RARE)
add(
    "num",
    """
    (+ <num!>)
    0.5x pow(<num>, <count>)
    0.3x log10(abs(<num>) + 1)
    2x extract(<age.part> FROM age(<stamp>, <stamp>))
    extract(<age.part> FROM age(<date>, <date>))
    0.5x extract(year FROM age(<date.column>))
    0.5x extract(epoch FROM age(<stamp>, <stamp>))
    """,
    weight=RARE,
)
words("age.part", "2x year  2x month  2x day  hour  minute")
add(
    "float",
    """
    sinh(LEAST(<float>, 3))
    cosh(LEAST(<float>, 3))
    tanh(<float>)
    asinh(<float>)
    acosh(abs(<float>) + 1)
    atanh(sin(<float>) / 2)
    pow(<float!>, <count>)
    log10(abs(<float!>) + 1)
    date_part('<age.part>', age(<stamp>, <stamp>))
    """,
    weight=RARE,
)
add(
    "text",
    r"""
    2x format('%s: %s (100%%)', <text>, <printed>)
    3x to_char(<num>, <number.format>)
    to_char(<int>, <number.format>)
    to_char(<float!>, <number.format>)
    to_char(<time>, 'HH24:MI:SS')
    unistr(<text> || '\00e9')
    substring(<text!> FROM <regex>)
    regexp_replace(<text>, <regex>, <text>, <flags>)
    regexp_replace(<text>, <regex>, '[\&]', 'g')
    unaccent(<text>)
    json_typeof(<plain>)
    json_extract_path_text(<plain>, <member>)
    (<plain> ->> <member>)
    (<plain>)::text
    """,
    weight=RARE,
)
words(
    "number.format",
    "'FM999990.00'  '999D99'  '9,999.99'  'FM9G999G990D00'  '000'  'FM000'  '999'  'S990.0'  'FM990.99'  '990.0%'",
)
add(
    "date",
    """
    make_date(2024, <positive>, abs(<int>) % 28 + 1)
    to_date(to_char(<date>, <day.format#f>), <#f>)
    to_date(<date.quoted>, 'YYYY-MM-DD')
    """,
    weight=RARE,
)
words("day.format", "'YYYY-MM-DD'  'DD.MM.YYYY'  'YYYYMMDD'  'MM/DD/YY'  'DD Mon YYYY'  'YYYY-MM'")
add(
    "stamp",
    """
    to_timestamp(<int> * 86400)
    to_timestamp(1782907200 + <float>)
    (<stamp> <sign> make_interval(months => <int>))
    (<stamp> <sign> make_interval(<count>, <count>, 0, <int>))
    (<stamp!> <sign> INTERVAL '<count.param> days')
    date_trunc(<unit>, <stamp>, <zone>)
    date_bin(<stride>, <stamp!>, <stamp>)
    0.5x (<stamp!> + age(<date>, <date>))
    """,
    weight=RARE,
)
words("stride", "'15 minutes'  INTERVAL '7 days'  '5 hours'::interval")
add(
    "span",
    """
    make_interval(days => <int>)
    make_interval(hours => <int>, mins => <count>)
    make_interval(weeks => <count>, secs => <float>)
    INTERVAL '<count.param> hours'
    """,
    weight=RARE,
)
add("json", "jsonb_strip_nulls(<json>)\n(<json> #- <path>)\njson_build_object('n', <encoded>)::jsonb", weight=RARE)
add(
    "bool",
    """
    4x (<vector> @@ <query>)
    (<query> @@ <vector>)
    (similarity(<text>, <text>) > 0.3)
    (<address> <compare> <address>)
    (<bytes> = <bytes>)
    0.5x (<stamp.column> < statement_timestamp())
    0.3x (transaction_timestamp() <= clock_timestamp())
    (age(<stamp>, <stamp>) <compare> INTERVAL '2 months 3 days')
    0.5x (<stamp.column> - INTERVAL '50 years' < LOCALTIMESTAMP)
    """,
    weight=RARE,
)

add("any", "4x <plain>\n<vector>\n<query>\n3x <score>\n<bytes>\n<address>\n<single>", weight=0.012)
add("single", "(<float>)::real\n(<num>)::float4\nCAST(<int> AS real)")
add(
    "bytes",
    r"""'\x00ff41'::bytea""" "\n(<text.column>)::bytea\nCAST(`b'a\\x00'` AS bytea)\nsubstr(<bytes>, <positive>)",
)
add("address", "'10.0.0.9'::inet\n`'::1'`::inet\n('10.0.0.' || abs(<int!>) % 200)::inet")
add(
    "plain",
    """
    2x json_build_object('s', <encoded>, 'n', <int>)
    json_build_object('o', <plain>)
    2x to_json(<encoded>)
    (<json>)::json
    <json.quoted>::json
    2x <plain.array>
    """,
)
add(
    "plain.array",
    """
    2x json_build_array(<encoded>, <encoded>)
    array_to_json(<ints!>)
    array_to_json(<texts!>)
    (<json.column> -> 'l')::json
    """,
)

words("configuration", "2x 'english'  'simple'  'german'::regconfig  `'english'`::regconfig")
add("configured", "<nothing>\n2x <configuration>,<space>")
words("phrase", "3x <text>  'padded'  'salz und öl'  'off now'  `'Adam or zoe'`  '-adam'")
words("terms", "'adam | zoe'  'pad:*'  '!adam'  'öl & salz'  `'b <-> c'`")
add(
    "vector",
    """
    4x to_tsvector(<configured><text!>)
    setweight(to_tsvector(<configured><text!>), 'A')
    (setweight(to_tsvector(<text!>), 'B') || to_tsvector(<text>))
    0.5x 'adam:1 zoe:2A'::tsvector
    """,
)
add(
    "query",
    """
    plainto_tsquery(<configured><phrase>)
    phraseto_tsquery(<configured><phrase>)
    websearch_to_tsquery(<configured><phrase>)
    to_tsquery(<configured><terms>)
    0.5x <terms>::tsquery
    """,
)
add(
    "score",
    """
    ts_rank(<vector>, <query>)
    0.5x ts_rank(<vector>, <query>, <count>)
    ts_rank_cd(<vector>, <query>)
    similarity(<text>, <text>)
    word_similarity(<text>, <text>)
    strict_word_similarity(<text>, <text>)
    """,
)

words("fraction", "2x 0.5  0  1  0.9  `0.25`  `Decimal('0.75')`")
add(
    "aggregate",
    """
    2x percentile_cont(<fraction>) WITHIN GROUP (ORDER BY <measured><direction>)<filter>
    json_agg(<encoded> ORDER BY a.id)<filter>
    json_agg(json_build_object('id', a.id, 'v', <encoded>) ORDER BY a.id)
    0.5x json_agg(a ORDER BY a.id)
    json_object_agg(a.id, <encoded> ORDER BY a.id)<filter>
    jsonb_object_agg(COALESCE(<text>, '-'), <encoded> ORDER BY a.id)<filter>
    """,
)
add("aggregate", "2x percentile_disc(<fraction>) WITHIN GROUP (ORDER BY <$!><direction>)<filter>", types=ORDERED)
add("aggregate", "mode() WITHIN GROUP (ORDER BY <$!><direction>)<filter>", types=ORDERED)
