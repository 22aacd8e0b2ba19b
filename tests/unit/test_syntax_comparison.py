"""The comparison of syntax trees accepts new words, and nothing that changes behaviour."""

from __future__ import annotations

import pytest

from tests.lockstep.syntax import Comparison

BEFORE = '''
import os
PAUSE = 1.0
class Part:
    """See Backend."""
    __slots__ = ("_asked", "_told")
    def look(self, told, wish):
        self._told, self._asked = told["told"], wish
        raise ValueError(f"it is {wish} for {PAUSE}")
'''


def changed(*pairs: tuple[str, str], messages: bool = False) -> Comparison:
    after = BEFORE
    for old, new in pairs:
        assert old in after
        after = after.replace(old, new)
    return Comparison(BEFORE, after, messages=messages)


def test_names_docstrings_and_imports_may_change() -> None:
    found = changed(("wish", "request"), ("_told", "_report"), ('"""See Backend."""', ""), ("import os", ""))
    assert (found.differences, found.renames) == ([], {("wish", "request"), ("_told", "_report")})


@pytest.mark.parametrize(
    "change",
    [
        ("1.0", "1"),
        ('["told"]', '["report"]'),
        ("it is", "the request is"),
        ("self._told,", "self._asked,"),
        ("], wish", "], told"),
        ("told, wish)", "told, request)"),
        ('"_told")', '"_report")'),
        ("        raise", "        wish = None\n        raise"),
    ],
)
def test_every_other_change_is_a_difference(change: tuple[str, str]) -> None:
    assert changed(change).differences != []


def test_a_reworded_message_is_listed_on_request_but_a_key_is_not() -> None:
    found = changed(("it is", "the request is"), messages=True)
    assert (found.differences, len(found.texts)) == ([], 1)
    assert changed(('["told"]', '["report"]'), messages=True).differences != []
