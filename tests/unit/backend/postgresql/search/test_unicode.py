"""The frozen Unicode tables."""

import re

import pytest

from django_raftsqlite.backend.functions import unicode

CLASSES = ["alpha", "digit", "alnum", "upper", "lower", "space", "punct"]


def test_each_character_maps_to_one_character_whatever_its_neighbours_are():
    assert unicode.upper("straße ǆ ŉ ᾳ é") == "STRAßE Ǆ ŉ ᾼ É"
    assert unicode.lower("ΟΔΟΣ İ ẞ É") == "οδοσ i ß é"


@pytest.mark.slow
def test_the_tables_are_postgresqls(oracle):
    # The blocks that no Unicode version since 14.0 has changed, so that a later C library passes too.
    text = "".join(map(chr, [*range(1, 0x19B), *range(0x370, 0x530), *range(0x1E00, 0x2070)]))
    assert oracle.execute("SELECT lower(%s), upper(%s)", [text, text]).fetchone() == (
        unicode.lower(text),
        unicode.upper(text),
    )
    for name in CLASSES:
        (theirs,) = oracle.execute("SELECT regexp_replace(%s, %s, '', 'g')", [text, f"[^[:{name}:]]"]).fetchone()
        runs = "".join(f"\\U{first:08x}-\\U{last:08x}" for first, last in unicode.ranges(name))
        assert re.sub(f"[^{runs}]", "", text) == theirs, name
