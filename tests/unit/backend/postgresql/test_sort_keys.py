"""Indexes store the sort keys, so those never change. ``tests/queries`` compares their order with PostgreSQL's."""

import hashlib
import random

import pytest

from django_raftsqlite.backend.functions import collation
from django_raftsqlite.backend.functions.unicode import read_data

CHARACTERS = [chr(point) for point in (*range(0x3000), *range(0x3000, 0x110000, 97)) if not 0xD800 <= point < 0xE000]
DRAW = random.Random(1)
TEXTS = ["", "เก", "เกา", "l·l", "\u0438\u0306", *CHARACTERS]
TEXTS += ["".join(DRAW.choices(each, k=5)) for each in (CHARACTERS, CHARACTERS[:128]) for _ in range(500)]


def digest(parts):
    return hashlib.sha256(repr(list(parts)).encode()).hexdigest()[:16]


def test_the_table_is_frozen():
    assert digest(read_data("collation.txt").split()) == "74b897015a7ea7ea"


@pytest.mark.parametrize(
    ("key", "frozen"), [("en_us", "2a8d9f73d30b85f4"), ("icu", "4c3bcf9108e81a0c"), ("caseless", "e8f9e515021e1879")]
)
def test_each_key_is_frozen(key, frozen):
    assert digest(map(getattr(collation, key), TEXTS)) == frozen


def test_the_keys_of_json_and_arrays_are_frozen():
    values = ['["a","É",null]', '[["b"],["B"]]', "[]"]
    assert (
        digest(order(each) for order in collation.CONTAINER_ORDERS.values() for each in values) == "5aa719d4968fe04c"
    )


def test_a_key_leads_back_to_its_text():
    assert [collation.text_of(collation.en_us(text)) for text in TEXTS] == TEXTS


def test_the_quick_way_for_ascii_gives_the_same_keys():
    for text in filter(str.isascii, TEXTS[1:]):
        assert collation.en_us(text) == b"\0".join(collation._IN_GLIBC.levels(text))
        assert collation.icu(text) == b"\0".join(collation._IN_ICU.levels(text))
        assert collation.caseless(text) == b"\0".join(collation._IN_ICU.levels(text)[:2])


def test_a_plain_word_needs_two_bytes_for_a_letter():
    assert len(collation.en_us("shipped24")) == 2 * 9 + 3
