"""The cases in which SQL reaches the database within a query of the ORM."""

from __future__ import annotations

from .grammar import ALL, ORDERED, SCALARS, add, words

words("lookup", "2x exact  gt  lte")
add("$.operand", "3x F('$column')", types=ALL)
add("text.operand", "3x F('name')\nLower('name')\nConcat('name', Value('é'), output_field=TextField())")
add("int.operand", "F('small')\nF('n') * 2\nLength('name')")
add("num.operand", "F('rate')\nF('price') * F('n')")
add("stamp.operand", "F('seen') - timedelta(days=1)")
add("date.operand", "TruncDate('seen')")

add("$.rawsql", "RawSQL(«<$!@part>», $field)", types=ALL)
add(
    "case.rawsql",
    """
    2x selected(<$.rawsql>)
    2x selected(RawSQL(«<$@bare>»))
    updated($column=<$.rawsql>)
    0.5x updated($column=RawSQL(«<$@bare>»))
    """,
    types=ALL,
)
add(
    "case.rawsql",
    """
    ids(parts.alias(x=<$.rawsql>).filter(x__<lookup>=<$.value>))
    ids(parts.filter($column__<lookup>=RawSQL(«<$@bare>»)))
    0.5x ids(parts.filter($column__in=RawSQL(«SELECT <$!@s> FROM part s<where@s>»)))
    ids(parts.order_by(<$.rawsql>.desc(), 'id'))
    0.5x parts.aggregate(x=Max(<$.rawsql>))
    0.5x selected(Coalesce(<$.rawsql>, F('$column'), output_field=$field))
    """,
    types=ORDERED,
)
add("case.rawsql", "2x ids(parts.filter(<bool.rawsql>))\n0.5x ids(parts.order_by(RawSQL(«<key@bare>»), 'id'))")
add(
    "case.extra",
    """
    3x parts.extra(**selecting(«<any@bare>»)).values_list('id', 'x')
    3x ids(parts.extra(**restricting(«<bool@bare>»)))
    ids(parts.filter(maker__rating=4).extra(**restricting(«<bool@part,maker>»)))
    parts.extra(**selecting(«<key@part>»), order_by=['-x', 'id']).values_list('id', 'x')
    0.5x deleted(parts.extra(**restricting(«<bool@bare>»)))
    """,
)
add("case.extra", "ids(parts.extra(order_by=['part.$column', '-id']))", types=SCALARS)

words("casing", "'LOWER'  'UPPER'  'INITCAP'")
words("method", "2x 'as_sql'  'as_postgresql'")
add(
    "$.own",
    """
    5x func(«<$!@fields>», $field)
    2x func(«<$!@fields,orm>», $field)
    2x func(«<$!@field:$>»)
    2x by_method(<method>, «<$!@fields>», $field)
    by_method(<method>, «<$!@fields,orm>», $field)
    0.5x for_postgresql(«<$!@fields>», $field)
    """,
    types=ALL,
)
add("$.declared", "4x func(«<$!@fields>», $field)\nby_method(<method>, «<$!@fields>», $field)", types=ALL)
add("case.func", "6x selected(<$.own>)\n1.5x updated($column=<$.declared>)", types=ALL)
add(
    "case.func",
    """
    2x ids(parts.alias(x=<$.own>).filter(x__<lookup>=<$.value>))
    ids(parts.filter($column__<lookup>=<$.own>))
    0.5x ids(parts.order_by(<$.own>.asc(), 'id'))
    parts.aggregate(x=Min(<$.own>))
    0.5x parts.values(x=<$.own>).annotate(c=Count('id')).order_by('x')
    0.5x selected(Func(<$.own>, <$.operand>, function='COALESCE', output_field=$field))
    """,
    types=ORDERED,
)
add(
    "case.func",
    """
    2x ids(parts.filter(<bool.declared>))
    0.3x ids(parts.exclude(<bool.declared>))
    0.5x selected(Func(<text.operand>, function=<casing>))
    0.3x selected(func('(%s - %s)', [<date.operand>, <date.value>], IntegerField()))
    0.3x selected(Upper(<text.own>))
    0.3x selected(<num.own> * F('rate'))
    0.3x parts.aggregate(x=Sum(<num.own>))
    """,
)
add(
    "case.func",
    """
    0.4x selected(Window(Max(<$.declared>), partition_by='maker'))
    0.4x selected(Window(Lag(<$.declared>), order_by='id'))
    0.4x selected(Window(Rank(), order_by=<$.declared>.desc()))
    0.3x selected(Window(Count('id'), partition_by=<$.declared>))
    0.5x selected(Subquery(children(<$.declared>)[:1]))
    0.3x ids(parts.filter(Exists(children(<$.declared>).filter(v__<lookup>=<$.value>))))
    0.3x selected(Subquery(children(func('COALESCE(%s, %s)', [OuterRef('$column'), <$.declared>], $field))[:1]))
    0.3x ids(parts.filter($column__in=parts.values(v=<$.declared>)))
    0.5x selected(Coalesce(<$.declared>, <$.operand>, output_field=$field))
    0.5x selected(Case(When(<bool.declared>, then=<$.declared>), default=<$.operand>, output_field=$field))
    0.4x parts.values_list(<$.declared>).distinct().order_by().count()
    0.4x parts.values(x=<$.declared>).distinct().order_by('-x')
    0.3x parts.annotate(x=<$.declared>).order_by('x', 'id').distinct('x').values_list('id', 'x')
    0.4x parts.values('maker').annotate(x=Max(<$.declared>)).order_by('x', 'maker')
    0.4x parts.annotate(x=<$.declared>)[1:6].aggregate(y=Min('x'))
    0.3x parts[:5].aggregate(x=Max(<$.declared>))
    """,
    types=ORDERED,
)
add(
    "case.rawsql",
    """
    0.3x selected(Window(Max(<$.rawsql>), partition_by='maker'))
    0.3x selected(Case(When(<bool.rawsql>, then=<$.rawsql>), default='$column', output_field=$field))
    0.3x parts.values(x=<$.rawsql>).distinct().order_by('x')
    0.3x parts.values(x=<$.rawsql>).annotate(c=Count('id')).order_by('x')
    0.3x parts.annotate(x=<$.rawsql>)[1:6].aggregate(y=Min('x'))
    0.3x ids(parts.exclude($column__in=RawSQL(«SELECT <$!@s> FROM part s<where@s>»)))
    """,
    types=ORDERED,
)

words("infix", "3x '%s <> %s'  '%s = %s'  '%s < %s'  '%s >= %s'  '%s IS DISTINCT FROM %s'")
add(
    "case.lookup",
    """
    4x ids(parts.filter(own('$column', lookup(<method>, <infix>), <$.value>)))
    ids(parts.exclude(own('$column', lookup(<method>, <infix>), <$.value>)))
    ids(parts.filter(own('$column', lookup(<method>, <infix>), <$.operand>)))
    selected(lookup(<method>, <infix>)(<$.operand>, <$.value>))
    deleted(parts.filter(own('$column', lookup(<method>, <infix>), <$.value>)))
    """,
    types=SCALARS,
)
add(
    "case.lookup",
    "2x ids(parts.filter(own('$column', lookup('as_sql', '%s <> %s'), <$.value>)))",
    types="stamp uuid num span",
)
words("matching", "'%s LIKE %s'  '%s ILIKE %s'  '%s NOT LIKE %s'  'lower(%s) LIKE lower(%s)'")
words("like", "'%MILE'  'a%'  'É%'  '%l%'  'zoe'")
words("folding", "'UPPER(%s)'  'lower(%s)'  'reverse(%s)'  'initcap(%s)'  'left(%s, 1)'  'md5(%s)'")
add(
    "case.lookup",
    """
    2x ids(parts.filter(own('name', lookup(<method>, <matching>), <like>)))
    0.5x ids(parts.filter(own('name', lookup(<method>, '%s ~* %s'), <text.value>)))
    0.5x ids(parts.filter(own('data', lookup(<method>, '%s ? %s', prepare_rhs=False), Value(<member>))))
    0.5x ids(parts.filter(own('tags', lookup(<method>, '%s && %s'), <texts.value>)))
    2x ids(parts.filter(own('name', transform(<folding>, bilateral=True), <text.value>, '<lookup>')))
    0.5x ids(parts.filter(own('name', transform(<folding>, bilateral=True), [<text.value>, 'ZOE'], 'in')))
    0.5x ids(parts.filter(own('name', transform(<folding>), <text.value>, 'startswith')))
    0.5x ids(parts.filter(own('n', transform('ABS(%s)', bilateral=True), <int.value>, '<lookup>')))
    0.5x ids(parts.filter(own('seen', transform('(%s)::date', DateField()), <date.value>, '<lookup>')))
    0.5x ids(parts.filter(own('name', transform('length(%s)', IntegerField()), <int.value>, '<lookup>')))
    """,
)
add(
    "case.lookup",
    """
    3x ids(parts.filter(own('$column', transform(only_sql(«<$!@field:$>»), $field), <$.value>, '<lookup>')))
    selected(transform(only_sql(«<$!@field:$>»))(<$.operand>))
    """,
    types=ORDERED,
)

add("narrowed", "3x <nothing>\n, filter=Q(flag=True)\n, filter=Q(n__gt=<int.value>)")
add(
    "own.aggregate",
    """
    2x aggregate(function='MAX')(<$.operand><narrowed>)
    aggregate(function='min')(<$.own>, output_field=$field)
    aggregate(function='COUNT')(<$.operand>, distinct=True, output_field=IntegerField()<narrowed>)
    aggregate(template='array_agg(%(expressions)s ORDER BY part.id)')(<$.operand>, output_field=ArrayField($field))
    """,
    types=ORDERED,
)
add(
    "own.aggregate",
    """
    2x aggregate(function='SUM')(<$.operand><narrowed>)
    aggregate(function='SUM', template='%(function)s(ALL %(expressions)s)')(<$.operand>)
    aggregate(function='AVG')(<$.operand>, output_field=FloatField()<narrowed>)
    0.5x aggregate(function='stddev_pop')(<$.operand>, output_field=FloatField())
    aggregate(template='round(avg(%(expressions)s)::numeric, 2)')(<$.operand>, output_field=DecimalField())
    """,
    types="int num float",
)
add(
    "own.aggregate",
    """
    aggregate(function='BOOL_OR')(<bool.own>, output_field=BooleanField())
    aggregate(template="string_agg(%(expressions)s, ', ' ORDER BY part.id)")(<text.operand>, output_field=TextField())
    aggregate(template='(max(%(expressions)s) - min(%(expressions)s))')('seen', output_field=DurationField())
    0.5x aggregate(function='SUM')('span')
    0.5x aggregate(function='SUM', as_postgresql=calling(function='MAX'))(<num.operand>)
    """,
)
add(
    "case.summary",
    """
    2x parts.aggregate(x=<own.aggregate>)
    2x parts.values('maker').annotate(x=<own.aggregate>).order_by('maker')
    selected(<own.subquery>)
    0.5x parts[1:6].aggregate(x=aggregate(function='SUM')(<num.operand>))
    0.5x selected(Window(aggregate(function='SUM', window_compatible=True)(<num.operand>), order_by='id'))
    0.3x ids(parts.alias(x=subquery('(SELECT count(*) FROM (%(subquery)s) q)', children(F('n')), IntegerField()))
        .filter(x__<lookup>=1))
    """,
)
add(
    "own.subquery",
    """
    subquery('(SELECT count(*) FROM (%(subquery)s) q)', children(<$.operand>), IntegerField())
    2x subquery('(SELECT max(v) FROM (%(subquery)s) q)', children(<$.operand>), $field)
    subquery('ARRAY(%(subquery)s)', children(<$.operand>), ArrayField($field))
    """,
    types=ORDERED,
)
add(
    "own.subquery",
    """
    subquery('(SELECT sum(v) FROM (%(subquery)s) q)', children(<num.operand>), DecimalField())
    subquery("(SELECT string_agg(v, ',' ORDER BY v) FROM (%(subquery)s) q)", children(<text.operand>), TextField())
    0.5x subquery('(SELECT jsonb_agg(v ORDER BY v) FROM (%(subquery)s) q)', children(<int.operand>), JSONField())
    """,
)
