"""Random histories of cache calls and queued writes, checked against a dictionary with expiry and a list of rows.

``python -m tests.models.outbox --seeds 5000`` runs many, and ``--seed S`` prints one and runs it. A failing history
is shrunk and printed.

- ``history.py`` draws a history from a seed.
- ``dictionary.py`` is the model of the cache.
- ``site.py`` has the real thing: a site on one machine, and one on three.
- ``player.py`` plays a history on a site, and compares each result.
"""
