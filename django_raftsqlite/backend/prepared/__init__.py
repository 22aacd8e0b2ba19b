"""Compiles each shape of query once. A later query of that shape only converts its values.

A *shape* is all that decides a query's SQL. These two queries have one shape, and so share one *template*:

    Item.objects.filter(name="fig", stock__gt=0)[:20]
    Item.objects.filter(name="plum", stock__gt=4)[:50]

The design is closed: a query with any part that is not listed is compiled in full.

- ``shapes`` lists the parts that a query may have, and takes the query apart into its key and its values.
- ``recording`` compiles the first query of a shape with a slot for each value, and checks what Django has added.
- ``templates`` has what is kept, and the store.
- ``patches`` notices a library that changes Django's classes. Nothing is kept then.
- ``compilers`` has the parts that both setups' compilers get. ``checking`` compares their SQL with the full one.
"""
