"""A plain value gets the same canonical text as by way of JSON, and any other value takes that way."""

import json
from decimal import Decimal
from enum import IntEnum

import pytest
from hypothesis import given
from hypothesis import strategies as st

from django_raftsqlite.backend.functions.json import MAX_DEPTH, canonical, canonical_of_plain

TEXTS = st.text(st.characters(exclude_characters="\0", exclude_categories=["Cs"]), max_size=4)
SCALARS = st.none() | st.booleans() | st.integers(-(2**63), 2**63) | TEXTS


def nested(levels):
    return json.loads("[" * levels + "]" * levels)


@given(st.recursive(SCALARS, lambda each: st.lists(each, max_size=4) | st.dictionaries(TEXTS, each, max_size=4)))
def test_a_plain_value_has_the_canonical_text_of_its_json(value):
    assert canonical_of_plain(value) == canonical(json.dumps(value))


def test_the_deepest_value_that_is_allowed_is_plain():
    assert canonical_of_plain(nested(MAX_DEPTH)) == canonical(json.dumps(nested(MAX_DEPTH)))


@pytest.mark.parametrize(
    "value",
    [1.0, Decimal(1), (1,), {1: 2}, "\0", {"\ud83d": 1}, 2**70, IntEnum("Size", "SMALL").SMALL, nested(MAX_DEPTH)],
    ids=lambda value: ascii(value)[:20],
)
def test_any_other_value_is_left_to_the_encoder_and_the_parser(value):
    with pytest.raises(TypeError):
        canonical_of_plain([value])
