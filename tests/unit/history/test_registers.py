"""The checker of single values finds old, lost and failed ones, and accepts what overlapping operations may give."""

from __future__ import annotations

import pytest

from tests.support.history import PRESENT, Get, Operation, Put, check_registers


def put(start, end, value, outcome="ok"):
    return Operation("put", "writer", "n1", start, end, outcome, (Put("k", value),))


def get(start, end, value, outcome="ok"):
    return Operation("get", "reader", "n2", start, end, outcome, (Get("k", value),))


WRONG = {
    "a replaced value": ("stale read", [put(1, 2, "a"), put(3, 4, "b"), get(5, 6, "a")]),
    "a deleted value": ("stale read", [put(1, 2, "a"), put(3, 4, None), get(5, 6, "a")]),
    "a deleted key exists": ("stale read", [put(1, 2, "a"), put(3, 4, None), get(5, 6, PRESENT)]),
    "back in time": ("stale read", [put(1, 2, "a"), put(3, 9, "b"), get(4, 5, "b"), get(6, 7, "a")]),
    "applied twice": ("stale read", [put(1, 2, "a", "unknown"), get(3, 4, "a"), put(5, 6, "b"), get(7, 8, "a")]),
    "a lost value": ("false miss", [put(1, 2, "a"), get(3, 4, None)]),
    "an old deletion": ("false miss", [put(1, 2, None), put(3, 4, "a"), get(5, 6, None)]),
    "a failed deletion": ("false miss", [put(1, 2, "a"), put(3, 4, None, "failed"), get(5, 6, None)]),
    "a failed value": ("failed write", [put(1, 2, "a", "failed"), get(3, 4, "a")]),
    "a failed key exists": ("failed write", [put(1, 2, "a", "failed"), get(3, 4, PRESENT)]),
    "a value of the future": ("unwritten value", [get(1, 2, "a"), put(3, 4, "a")]),
}
RIGHT = {
    "before any write": [get(1, 2, None), put(3, 4, "a"), get(5, 6, "a"), get(7, 8, PRESENT)],
    "during a write": [put(1, 2, "a"), put(3, 9, "b"), get(4, 5, "a"), get(6, 7, "b")],
    "overlapping writes": [put(1, 4, "a"), put(2, 5, "b"), get(6, 7, "a")],
    "an unknown write comes late": [put(1, 2, "a", "unknown"), put(3, 4, "b"), get(5, 6, "a")],
    "an unknown write never comes": [put(1, 2, "a"), put(3, None, None, "unknown"), get(5, 6, "a")],
    "a read that raised": [put(1, 2, "a"), get(3, 4, None, "failed")],
}


@pytest.mark.parametrize("case", WRONG)
def test_an_answer_that_no_order_explains_is_found(case):
    kind, history = WRONG[case]
    (anomaly,) = check_registers(history)
    assert str(anomaly).startswith(f"{kind}: k gave")


@pytest.mark.parametrize("case", RIGHT)
def test_an_answer_that_some_order_explains_is_accepted(case):
    assert check_registers(RIGHT[case]) == []
