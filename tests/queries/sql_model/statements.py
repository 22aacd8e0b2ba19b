"""The templates of whole statements, and the cases that give them to a cursor or to ``raw()``."""

from __future__ import annotations

from .grammar import ALL, SCALARS, add, words

add("columns", "3x <selected>\n2x <selected>, <columns>")
add("selected", "3x <any>\n<any> AS <label>")
words("label", 'x  total  "Mixed Case"  Upper_Case')
add("where", "<nothing>\n<space>WHERE <bool>")
add("limit", "2x <nothing>\n<space>LIMIT <count>\n<space>LIMIT <count> OFFSET <count>\n0.3x <space>OFFSET <count>")
add("limit", "<space>FETCH FIRST 2 ROWS ONLY\n<space>LIMIT ALL", weight=0.1)
words("join", "2x JOIN  INNER JOIN  3x LEFT JOIN  RIGHT JOIN  FULL JOIN")
words("combine", "2x UNION  2x UNION ALL  INTERSECT  EXCEPT")
words("lock", "3x FOR UPDATE  FOR UPDATE OF a  FOR UPDATE SKIP LOCKED  FOR UPDATE NOWAIT")

add("case.expression", "8x rows(«SELECT <columns@a> FROM part a»)\n4x rows(«SELECT id FROM part WHERE <bool@bare>»)")
add("case.expression", "rows(«SELECT <columns@none>»)\nrows(«SELECT <any!@g> FROM legacy g<where@g>»)")
add("case.expression", "0.1x classes(«SELECT now(), CURRENT_TIMESTAMP, CURRENT_DATE, random(), gen_random_uuid()»)")

add("case.expression", "0.1x classes(«SELECT statement_timestamp(), LOCALTIMESTAMP, CURRENT_TIME, LOCALTIME»)")
add("case.expression", "0.5x rows(«SELECT <columns@u> FROM stock u<where@u>»)")

add("case.select", "ordered(«<sorted>»)\n1.5x rows(«<unsorted>»)")
add("case.select", "locked(«SELECT a.id, <any@a> FROM part a<where@a> ORDER BY a.id<limit> <lock>»)", weight=0.08)
add(
    "sorted",
    """
    5x SELECT <columns@a> FROM part a<where@a> ORDER BY <key@a><direction>, a.id<limit>
    SELECT <key@bare> AS k, id FROM part ORDER BY k<direction>, 2<limit>
    SELECT <key@a>, a.id FROM part a ORDER BY 1<direction>, a.id DESC<limit>
    SELECT DISTINCT <key@a> FROM part a<where@a> ORDER BY 1<direction><limit>
    2x SELECT DISTINCT ON (<key@a#k>) a.id, <any@a> FROM part a<where@a>
        ORDER BY <#k><direction>, <key@a><direction>, a.id<limit>
    2x SELECT a.id, m.id, <any@a,m> FROM part a <join> maker m ON m.id = a.maker_id
        ORDER BY <key@a,m><direction>, a.id, m.id<limit>
    SELECT a.maker_id, count(*) AS c, <aggregate@a> FROM part a GROUP BY a.maker_id ORDER BY c DESC, 1<limit>
    SELECT <key@a> AS k, <aggregate@a> FROM part a GROUP BY k ORDER BY k<direction><limit>
    0.5x SELECT a.name FROM part a GROUP BY a.name ORDER BY sum(<num!@a>)<direction>, a.name
    """,
)
add(
    "sorted",
    "2x SELECT <$!@a> AS v FROM part a<where@a> <combine> SELECT <$!@b> FROM part b ORDER BY v<direction><limit>",
    types=SCALARS,
)
add(
    "unsorted",
    """
    SELECT * FROM part<where@bare>
    0.5x SELECT m.*, a.name FROM maker m <join> part a ON a.maker_id = m.id<where@a,m>
    0.3x SELECT * FROM legacy g<where@g>
    4x SELECT <columns@a,m> FROM part a <join> maker m ON m.id = a.maker_id<where@a,m>
    SELECT a.id, <any@a,m> FROM part a LEFT JOIN maker m ON m.id = a.maker_id AND <bool@a,m>
    2x SELECT a.id, b.id, <any@a,b> FROM part a <join> part b ON b.id = a.parent_id<where@a,b>
    0.5x SELECT a.id, m.id FROM part a CROSS JOIN maker m WHERE <bool@a,m>
    0.5x SELECT <any@a,m> FROM part a, maker m WHERE m.id = a.maker_id AND <bool@a,m>
    0.5x SELECT id, <any@a,m> FROM part a <join> maker m USING (id)
    0.3x SELECT * FROM legacy <join> maker USING (id)
    0.5x SELECT <any@a,b,m> FROM part a <join> part b ON b.id = a.parent_id LEFT JOIN maker m ON m.id = b.maker_id
    SELECT a.id, (SELECT <any!@a,b> FROM part b WHERE b.id = a.parent_id) FROM part a
    SELECT DISTINCT <key@a>, <key@a> FROM part a
    SELECT m.title, (SELECT <foldable@s> FROM part s WHERE s.maker_id = m.id) FROM maker m<where@m>
    SELECT g.i, <any@v:int> FROM (SELECT i, i * 2 AS v FROM generate_series(1, <count>) AS i) g
    SELECT v, count(a.id) FROM generate_series(<signed>, 6, <positive>) AS g(v) LEFT JOIN part a ON a.n = v GROUP BY v
    0.3x SELECT * FROM generate_series(5, 1, -2)
    SELECT a.id, <any!@v:int> FROM part a, unnest(<ints@a>) AS v
    SELECT v, count(*) FROM part a CROSS JOIN unnest(<texts@a>) AS u(v) GROUP BY v
    0.5x SELECT * FROM unnest(<ints@none>)
    0.5x SELECT a.id, u.* FROM part a, unnest(<ints!@a>, <texts!@a>) WITH ORDINALITY AS u(v, w, place)
    SELECT a.id, age(<stamp@a>, <stamp@a>), <int@a> * INTERVAL '5 months 2 days' FROM part a
    SELECT a.id, e, jsonb_typeof(e) FROM part a, jsonb_array_elements(a.data -> 'l') AS e<where@a>
    SELECT a.id, e.value FROM part a CROSS JOIN LATERAL jsonb_array_elements_text(a.data -> 'l') AS e<where@a>
    WITH RECURSIVE tree AS (SELECT id, 0 AS depth, name::text AS trail FROM part WHERE parent_id IS NULL UNION ALL
        SELECT a.id, depth + 1, trail || '/' || <text@a> FROM part a JOIN tree ON a.parent_id = tree.id)
        SELECT * FROM tree
    0.5x WITH RECURSIVE r(i, v) AS (SELECT 1, <date.column@none> UNION SELECT i + 1, v + <count> FROM r WHERE i < 4)
        SELECT i, <any!@v:date> FROM r
    WITH sums AS (SELECT a.maker_id, <aggregate@a> AS v FROM part a GROUP BY 1)
        SELECT m.title, sums.v FROM maker m <join> sums ON sums.maker_id = m.id
    """,
)
add(
    "unsorted",
    """
    3x SELECT <any!@v:$> FROM (SELECT <$!@a> AS v FROM part a<where@a>) q
    SELECT q.* FROM (SELECT a.id, <$!@a> AS v FROM part a ORDER BY a.id<limit>) AS q WHERE v <compare> <$.loose>
    2x WITH q AS (SELECT a.id, <$!@a> AS v FROM part a) SELECT id, <any!@v:$> FROM q
    WITH p(v) AS (SELECT <$!@a> FROM part a), q AS (SELECT <$!@v:$> AS v FROM p) SELECT v, count(*) FROM q GROUP BY v
    2x SELECT <$!@a>, a.flag FROM part a<where@a> <combine> SELECT <$@m>, m.active FROM maker m
    0.5x (SELECT <$!@a> FROM part a ORDER BY a.id LIMIT 3) <combine> SELECT <$@none> <combine>
        SELECT <$!@b> FROM part b
    SELECT i, <any!@v:$> FROM (VALUES (1, <$!@none>), (2, <$.loose>)) AS q(i, v)
    0.5x VALUES (<$@none>, 1), (<$@none>, 2)
    0.5x SELECT a.id, b.id FROM part a <join> part b USING ($column)
    """,
    types=ALL,
)
add("unsorted", "0.5x SELECT <int!@a> FROM part a <combine> SELECT <num!@b> FROM part b")
add(
    "unsorted",
    """
    0.5x SELECT row_to_json(a) FROM part a<where@a>
    SELECT <whole>(q) FROM (SELECT a.id, <encoded@a> AS v, <any@a> AS w FROM part a) q
    0.5x SELECT json_agg(q ORDER BY q.id) FROM (SELECT a.id, <encoded@a> AS v FROM part a<where@a>) q
    0.3x SELECT a.id, <whole>(m) FROM part a LEFT JOIN maker m ON m.id = a.maker_id
    0.5x SELECT a.id, e.key, e.value FROM part a, jsonb_each(<json@a>) e
    0.5x SELECT a.id, e.* FROM part a LEFT JOIN LATERAL jsonb_each_text(<json@a>) e ON true
    0.5x SELECT a.id, k FROM part a, jsonb_object_keys(<json@a>) k
    0.5x SELECT a.id, e.value FROM part a, json_array_elements(<plain.array@a>) e
    0.5x SELECT a.id, v, i FROM part a, json_array_elements_text(<plain.array@a>) WITH ORDINALITY e(v, i)
    0.5x SELECT a.id, unnest(<ints@a>) FROM part a<where@a>
    0.5x SELECT DISTINCT unnest(<texts!@a>) AS tag FROM part a
    0.3x SELECT a.id, jsonb_object_keys(<json@a>) FROM part a
    0.3x SELECT generate_series(1, <count>), <any@none>
    0.5x SELECT v, <any!@v:stamp> FROM generate_series(<stamp.literal#k>, <#k> + INTERVAL '3 days', <step>) v
    0.5x SELECT v::date, count(a.id) FROM generate_series(<date.param>, DATE '2026-07-03', <months>) v
        LEFT JOIN part a ON a.day >= v GROUP BY 1
    0.3x SELECT * FROM generate_series(<stamp.param#k>, <#k> - INTERVAL '2 days', INTERVAL '-1 day')
    0.3x SELECT * FROM generate_series(TIMESTAMP '2026-03-28 12:00', TIMESTAMP '2026-03-30', <step>)
    SELECT m.id, q.* FROM maker m, LATERAL (SELECT <aggregate@a> AS x FROM part a WHERE a.maker_id = m.id) q
    0.5x SELECT * FROM legacy NATURAL <join> maker
    0.5x SELECT * FROM stock u<where@u>
    0.5x SELECT id, <any@u,m> FROM stock u <join> maker m USING (id)
    """,
)
words("whole", "2x row_to_json  to_json  to_jsonb")
words("step", "'1 day'  INTERVAL '12 hours'  `timedelta(days=1)`  `'1 day'`::interval")
add(
    "unsorted",
    """
    2x SELECT m.id, <any!@v:$> FROM maker m LEFT JOIN LATERAL
        (SELECT <$!@a,m> AS v FROM part a WHERE a.maker_id = m.id ORDER BY a.id DESC<limit>) q ON true
    SELECT a.id, v FROM part a CROSS JOIN LATERAL (SELECT <$!@a> AS v) q WHERE <bool@v:$>
    SELECT * FROM (SELECT a.id, <$!@a> AS v FROM part a) p NATURAL <join> (SELECT <$!@b> AS v, b.n FROM part b) q
    """,
    types=ALL,
)
add(
    "case.select",
    "0.15x viewed(«CREATE VIEW q AS SELECT a.id, <$!@a> AS v FROM part a<where@a>», «SELECT v, <any!@v:$> FROM q»)",
    types=ALL,
)

add("case.aggregate", "rows(«<grouped>»)")
add(
    "having", "3x <nothing>\n<space>HAVING count(*) <compare> <count>\n<space>HAVING sum(<num!>) <compare> <num@none>"
)
add(
    "grouped",
    """
    3x SELECT <aggregate@a> FROM part a<where@a>
    SELECT <aggregate@a> AS x, <aggregate@a> FROM part a
    2x SELECT <key@a#k>, <aggregate@a> FROM part a<where@a> GROUP BY <#k><having@a>
    SELECT <key@a> AS k, <aggregate@a> FROM part a GROUP BY k<having@a>
    SELECT <key@a>, a.flag, <aggregate@a> FROM part a GROUP BY 1, 2
    2x SELECT m.title, <aggregate@a> FROM maker m LEFT JOIN part a ON a.maker_id = m.id GROUP BY m.id<having@a>
    """,
)
add(
    "case.window",
    """
    6x rows(«SELECT a.id, <window@a> FROM part a<where@a>»)
    rows(«SELECT a.id, row_number() OVER w, <foldable@a> OVER w FROM part a WINDOW w AS (<total@a>)»)
    0.5x rows(«SELECT a.id, <foldable@a> OVER (w <frame>) FROM part a WINDOW w AS (<total@a>)»)
    rows(«SELECT * FROM (SELECT a.id, <any!@a> AS x, rank() OVER (<tied@a>) AS r FROM part a) q WHERE r <= 2»)
    0.5x rows(«SELECT a.maker_id, sum(sum(<num!@a>)) OVER (ORDER BY a.maker_id) FROM part a GROUP BY 1»)
    """,
)

add("case.write", "written(«<write>»)", weight=12)
add("returning", "2x <nothing>\n<space>RETURNING <columns>\n0.3x <space>RETURNING <int.column>")
add("assigned", "3x $column = <$>\n$column = <$.loose>", types=ALL)
words("assigned", "0.2x n = <num>  0.2x price = <float>  0.2x price = <int>  0.2x name = <text>  0.1x small = <int>")
words("assigned", "0.1x day = <stamp>  0.1x seen = <date>  0.1x body = <int>  0.1x ratio = <num>  0.1x n = DEFAULT")
words("code", "'a'  'Öl'  'new'  'A'  `'adam'`  `'b'`")
add("counted", "<nothing>\n<space>RETURNING code, hits, total, note\n<space>RETURNING <any!@tally>")
add(
    "write",
    """
    2x INSERT INTO part (id, $column) VALUES (20, <$@none>)<returning@bare>
    INSERT INTO part (id, $column) VALUES (20, <$.loose>), (`21`, <$.loose>) RETURNING *
    2x INSERT INTO part (id, maker_id, $column) SELECT a.id + 20, a.maker_id, <$!@a> FROM part a<where@a>
    0.5x INSERT INTO part (id, $column) VALUES (1, <$@none>), (20, <$.loose>)
        ON CONFLICT (id) DO UPDATE SET $column = excluded.$column<returning@part>
    0.5x UPDATE part SET $column = v FROM (VALUES (1, <$!@none>), (3, <$@none>)) AS q(i, v) WHERE id = i
    0.5x WITH q AS (SELECT a.id AS i, <$!@a> AS v FROM part a) UPDATE part SET $column = v FROM q WHERE parent_id = i
    """,
    types=ALL,
)
add(
    "write",
    """
    5x UPDATE part SET <assigned@bare><where@bare><returning@bare>
    UPDATE part AS a SET <assigned@a>, rate = a.rate / 3 WHERE <bool@a>
    0.3x UPDATE part SET (n, small) = (small, n)<where@bare>
    2x UPDATE part a SET <assigned@a,m> FROM maker m WHERE m.id = a.maker_id AND <bool@a,m><returning@a>
    0.3x UPDATE part a SET n = m.rating FROM maker m WHERE m.id = a.maker_id RETURNING a.id, m.title
    0.3x UPDATE tally SET hits = DEFAULT, note = DEFAULT, total = <num@tally><where@tally><counted>
    0.3x UPDATE part SET flag = true WHERE id IN
        (SELECT a.id FROM part a<where@a> ORDER BY a.id LIMIT 2 FOR UPDATE SKIP LOCKED) RETURNING id
    0.3x DELETE FROM part WHERE id = (SELECT a.id FROM part a<where@a> ORDER BY a.id DESC LIMIT 1 <lock>) RETURNING *
    0.3x WITH q AS (SELECT a.id AS i FROM part a<where@a> ORDER BY a.id<limit> <lock>)
        UPDATE part SET <assigned@bare> FROM q WHERE id = i
    2x DELETE FROM part<where@bare><returning@bare>
    DELETE FROM part a USING maker m WHERE m.id = a.maker_id AND <bool@a,m><returning@a>
    0.5x DELETE FROM tally<where@tally><counted>
    INSERT INTO tally (code, hits, total, note) VALUES ('new', DEFAULT, <num@none>, DEFAULT)<counted>
    0.5x INSERT INTO tally (code, touched) VALUES ('x', <stamp.loose>), (`'y'`, <stamp@none>)<counted>
    0.5x INSERT INTO maker VALUES (9, 'Neu', <int@none>, <num@none>, <date.loose>, <bool@none>) RETURNING *
    INSERT INTO tally (code, hits) VALUES (<code>, <count>), ('z', 2) ON CONFLICT DO NOTHING<counted>
    0.5x INSERT INTO tally (code) SELECT DISTINCT left(name, 4) FROM part WHERE name IS NOT NULL
        ON CONFLICT (code) DO NOTHING<counted>
    2x INSERT INTO tally (code, hits, total) VALUES (<code>, <count>, <num.param>) ON CONFLICT (code) DO UPDATE
        SET hits = tally.hits + excluded.hits, total = COALESCE(<num@tally,excluded>, 0),
        note = <text@tally,excluded><where@tally,excluded><counted>
    """,
)
add(
    "case.write",
    """
    many('UPDATE part SET $column = %s WHERE id = %s', [(<$.value>, 1), (None, 2), (<$.value>, 99)])
    0.5x many('INSERT INTO part (id, $column) VALUES (%(id)s, %(v)s)',
        [{'id': 20, 'v': <$.value>}, {'id': 21, 'v': <$.value>}])
    0.3x many('DELETE FROM part WHERE $column = %s', [[<$.value>], [<$.value>]])
    """,
    types=f"{SCALARS} json",
)

add(
    "case.raw",
    """
    objects(«SELECT * FROM part<where@bare> ORDER BY <key@bare><direction>, id<limit>»)
    2x objects(«SELECT a.id, a.seen, <any@a> AS x FROM part a<where@a> ORDER BY a.id»)
    objects(«SELECT a.*, <any@m> AS x FROM part a JOIN maker m ON m.id = a.maker_id ORDER BY a.id»)
    0.5x objects(«SELECT a.id, <window@a> AS x FROM part a ORDER BY a.id»)
    """,
)
add("case.raw", "objects(«SELECT id, <$!@bare> AS $column FROM part ORDER BY part.id»)", types=ALL)

add("case.mistake", "rows(«SELECT <wrong@a> FROM part a»)\n0.4x rows(«<unreadable>»)\n0.6x written(«<forbidden>»)")
add(
    "wrong",
    """
    a.missing
    "Name"
    nowhere.id
    no_such_function(<any>)
    lower(<int.column>)
    length(<date.column>)
    sum(<text.column>)
    round(<float.column>, 2)
    left(<text.column>)
    (<text.column> + <int.column>)
    (<text.column> = <int.column>)
    (<bool.column> = 1)
    (<bool.column> <> 0)
    (<bool.column> = 2)
    (<bool.column> = <int.column>)
    (<bool.column> + 1)
    (<date.column> + <date.column>)
    (<int.column> LIKE '1%')
    (<uuid.column> = <text.column>)
    (<int.column> AND true)
    COALESCE(<int.column>, <text.column>)
    <date.column>::integer
    <int.column>::no_such_type
    2x (<int.column> / 0)
    (<num.column> / (a.id - 1))
    (<float.column> / 0)
    (<int.column> % 0)
    a.name::integer
    a.name::numeric
    a.name::date
    a.name::uuid
    a.name::boolean
    a.name::jsonb
    (a.n = 'four')
    (a.day > '2026-02-30')
    (a.n * 2147483647)
    (a.big * a.big)
    a.big::integer
    (a.n * 10000)::smallint
    a.price::numeric(3, 2)
    sqrt(a.ratio)
    ln(a.ratio)
    substr(a.name, 1, -1)
    (a.name ~ '(')
    jsonb_array_length(a.data)
    """,
)
add(
    "unreadable",
    """
    SELECT <any@none> FROM missing
    SELECT id FROM part a JOIN maker m ON m.id = a.maker_id
    SELECT a.id FROM part a JOIN missing m ON m.id = a.id
    SELECT id FROM part ORDER BY missing
    SELECT id FROM part ORDER BY 3
    SELECT id FROM "Part"
    SELECT id FROM part WHERE count(*) > 1
    SELECT id FROM part UNION SELECT id, title FROM maker
    SELEC <any@none>
    SELECT <any@bare> FROM part WHERE
    SELECT (<any@bare> FROM part
    SELECT 'open FROM part
    """,
)
add(
    "forbidden",
    """
    INSERT INTO part (id) VALUES (<positive>)
    INSERT INTO tally (code) VALUES ('x'), ('a')
    UPDATE maker SET title = 'Acme'
    INSERT INTO tally (code, hits) VALUES ('x', `None`)
    INSERT INTO tally (hits) VALUES (1)
    INSERT INTO tally DEFAULT VALUES
    UPDATE tally SET code = NULL
    UPDATE part SET name = repeat('é', 31)
    INSERT INTO tally (code) VALUES (`'far too long'`)
    UPDATE part SET small = n * 10000
    UPDATE part SET n = `2**31`
    UPDATE part SET rate = price * 100
    UPDATE part SET day = 'soon'
    UPDATE part SET n = name
    UPDATE part SET flag = 1
    UPDATE part SET flag = 2
    UPDATE part SET flag = n
    UPDATE part SET missing = 1
    INSERT INTO part (id, n) VALUES (20)
    DELETE FROM missing
    """,
)
