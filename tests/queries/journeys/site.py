"""The databases between which the rows travel, and the check of one journey."""

from __future__ import annotations

import io
from collections.abc import Iterator
from ipaddress import ip_address
from random import Random
from typing import Any

from django.core.management import CommandError, call_command
from django.db import connections

from django_raftsqlite.backend.postgresql.table import KINDS

from ..features import base
from ..grammar import NAMES
from .models import Parcel, Unmanaged

SEEDS_PER_JOURNEY = 50
STEPS = 4
ALIASES = {"PostgreSQL": "pg", "Django's SQLite": "plain", "SQLite setup": "default", "PostgreSQL setup": "default"}
"""The alias of each place."""
_TYPED = {"PostgreSQL", "PostgreSQL setup"}
"""The places in which a lookup finds every value, however it was written."""

VALUES = {
    "integer": [*base.INTEGERS, "2**63 - 1", "-2**63"],
    "numeric": [*base.PRICES, "D('99999999.99')"],
    "float": [*base.FLOATS, "1e308", "5e-324", "0.1 + 0.2"],
    "text": [*base.WORDS, *base.ODD_DIGITS],
    "boolean": ["True", "False"],
    "binary": base.BLOBS,
    "uuid": base.TOKENS,
    "inet": [*base.ADDRESSES, "'::0.2.0.3'"],
    "date": base.DAYS,
    "datetime": base.MOMENTS,
    "time": base.CLOCKS,
    "duration": base.LENGTHS,
    "json": [*base.DOCUMENTS, "{'long': [1e-07, 10**23], 'b': 'é, b: c'}"],
}
assert VALUES.keys() == KINDS.keys() - {"timestamp", "array"}
_UNROUNDED = (2.665, 2.675, 0.125, -0.125, 1.005, 10 / 3)
"""Decimals that raw SQL stores with more places than their field has."""

Cells = dict[tuple[str, int, str], tuple[Any, bool]]
"""For a model's name, a seed and a column, the value that is read, and whether an exact lookup finds it."""


def _manage(*words: str) -> None:
    output = io.StringIO()
    call_command(*words, stdout=output, stderr=output)


def create_tables() -> None:
    for alias in connections:
        _manage("migrate", "--run-syncdb", "--database", alias)
        with connections[alias].schema_editor() as editor:
            editor.create_model(Unmanaged)


def _set_up(place: str) -> None:
    """Give this backend's database a place's setup, as the manual says."""
    settings = connections.settings["default"]
    options = {"compatibility": "postgresql"} if place == "PostgreSQL setup" else {}
    if ALIASES[place] == "default" and ("compatibility" in settings["OPTIONS"]) != bool(options):
        connections["default"].close()
        connections.settings["default"] = {**settings, "OPTIONS": options}
        connections["default"] = connections.create_connection("default")
        _manage("raft", "compatibility")


def _empty(alias: str) -> None:
    for model in (Parcel, Unmanaged):
        model.objects.using(alias).all().delete()


def _fill(alias: str, seeds: range) -> None:
    rows: dict[Any, list[Any]] = {Parcel: [], Unmanaged: []}
    unrounded = []
    for seed in seeds:
        random = Random(seed)
        model = Unmanaged if random.random() < 0.25 else Parcel
        values = {kind: eval(random.choice(codes), NAMES) for kind, codes in VALUES.items() if random.random() < 0.9}
        rows[model].append(model(id=seed + 1, **values))
        if model is Parcel and random.random() < 0.2:
            unrounded.append((random.choice(_UNROUNDED), seed + 1))
    for model, instances in rows.items():
        model.objects.using(alias).bulk_create(instances)
    with connections[alias].cursor() as cursor:
        cursor.executemany('UPDATE journeys_parcel SET "numeric" = %s WHERE id = %s', unrounded)


def _meaning(kind: str, value: Any) -> Any:
    """Return a value without its spelling. PostgreSQL writes the address `::2:3` as `::0.2.0.3`."""
    return ip_address(value) if kind == "inet" and value else value


def _cells(alias: str) -> Cells:
    cells: Cells = {}
    for model in (Parcel, Unmanaged):
        rows = model.objects.using(alias)
        finds: dict[tuple[str, str], set[int]] = {}
        for row in rows.values():
            for kind in VALUES:
                value = bytes(row[kind]) if isinstance(row[kind], memoryview) else row[kind]
                if (key := (kind, repr(value))) not in finds:
                    condition = {f"{kind}__isnull": True} if value is None else {kind: value}
                    finds[key] = set(rows.filter(**condition).values_list("id", flat=True))
                cells[model.__name__, row["id"] - 1, kind] = _meaning(kind, value), row["id"] in finds[key]
    return cells


def _losses(before: Cells, after: Cells, place: str) -> Iterator[str]:
    for (model, seed, kind), (value, was_found) in before.items():
        arrived, is_found = after.get((model, seed, kind), ("no row", False))
        if arrived != value or type(arrived) is not type(value):
            yield f"seed {seed}: {model}.{kind} was {value!r}, and is {arrived!r}"
        elif not is_found and (was_found or place in _TYPED):
            yield f"seed {seed}: a lookup misses {model}.{kind} = {arrived!r}"


def faults_of(journey: int) -> Iterator[str]:
    """Send a journey's rows along its route, and yield each value that a step has changed or hidden."""
    random = Random(f"journey {journey}")
    place = random.choice(list(ALIASES))
    for alias in connections:
        _empty(alias)
    _set_up(place)
    _fill(ALIASES[place], range(journey * SEEDS_PER_JOURNEY, (journey + 1) * SEEDS_PER_JOURNEY))
    cells = _cells(ALIASES[place])
    for _ in range(STEPS):
        source = ALIASES[place]
        others = [each for each, alias in ALIASES.items() if each != place and "default" in {alias, source}]
        step = f"from {place} to {(place := random.choice(others))}"
        if source != "default":
            _empty("default")
        _set_up(place)
        if source != ALIASES[place]:
            try:
                _manage("raft", "copy", "--from", source, "--to", ALIASES[place], "--yes")
            except CommandError as error:
                yield f"{step}, seed {journey * SEEDS_PER_JOURNEY}: {error}"
                return
        before, cells = cells, _cells(ALIASES[place])
        yield from (f"{step}, {each}" for each in _losses(before, cells, place))
