"""Compiles each shape of query once. A later query of that shape only converts its values.

A *shape* is all that decides a query's SQL. These two queries have one shape, and so share one *template*:

    Item.objects.filter(name="fig", stock__gt=0)[:20]
    Item.objects.filter(name="plum", stock__gt=4)[:50]

Only the parts of a query that ``shapes`` knows, the *listed* ones, can be in a template. A query with any other part
is *compiled in full*: the compiler writes its SQL anew each time.

- ``shapes`` lists the parts that a query may have, and takes the query apart into its key and its values.
- ``recording`` compiles the first query of a shape with a slot for each value, and checks what Django has added.
- ``templates`` defines a template, and stores the templates of this process.
- ``patches`` notices a library that changes Django's classes. No template is made or used then.
- ``compilers`` has the mixins by which both setups' compilers use templates.
- ``checking`` compares a template's SQL with that of a full compilation, in tests.
"""
