"""pg2_regex has the frozen answers of pg1_regex, and also answers ordinary patterns on which that gives up."""

from contextlib import closing
from random import Random

import pytest

from django_raftsqlite.backend.functions import quick_regex, regex
from tests.support.search_comparison import local_connection, our_answer
from tests.support.seeds import choose_seed

ATOMS = [*"aaabbbé² .", "ab", "(abba|b)", r"\w", r"\W", r"\d", "[^a]", "[a-ï]", "[[:upper:]]", r"\x110000", r"\1"]
OTHERS = [*[".*"] * 8, ".+", ".*?", r"[\d\D]*", *"||^$", r"\y", r"\m", r"\M", r"\Y", "(?=.*a)"]
WORDS = [f"word{number}" for number in range(300)]
RECIPE = "Warm the pot, let the tea draw in the café, and then add some milk. " * 300


@pytest.fixture
def local():
    with closing(local_connection()) as connection:
        yield connection


def pattern_of(draw, depth=2):
    def part():
        if draw.random() < 0.5:
            return draw.choice(OTHERS)
        if depth and draw.random() < 0.3:
            opening = draw.choice(["(", "(", "(", "(?:", "(?=", "(?!", "(?<="])
            return f"{opening}{pattern_of(draw, depth - 1)})" + draw.choice(["", "", "", "", "", "", "?", "{2}"])
        return draw.choice(ATOMS) + draw.choice(["", "", "", "", "?", "+", "{1,3}"])

    return "".join(part() for _ in range(draw.randint(0, 2 + 3 * depth)))


def compare(local, draw):
    pattern, folds = draw.choice(["", "", "", "", "(?n)", "(?w)"]) + pattern_of(draw), draw.random() < 0.3
    letters = draw.choice(["ab", "ab", "aab \n", "abA1_ ", "abéÉ² \u093f\U00020000\U000f0001"])
    for length in range(10):
        values = ["".join(draw.choices(letters, k=length)), pattern, folds]
        old, new = (our_answer(local, f"pg{version}_regex(?, ?, ?)", values) for version in (1, 2))
        assert new == old, values


@pytest.mark.slow
def test_random_patterns_have_the_answers_of_the_first_version(local):
    draw = Random(choose_seed())
    for _ in range(100):
        compare(local, draw)


def test_a_piece_between_gaps_may_end_first_although_it_begins_later(local):
    assert our_answer(local, "pg2_regex(?, ?, 0)", ["abcd", ".*(abcd|b).*c.*"]) == 1


@pytest.mark.slow
@pytest.mark.parametrize("form", [r"\y{}\y", r"\m{}\M", r"(^|\W){}(\W|$)", r".*\y{}\y.*"])
def test_a_list_of_whole_words_is_too_complex_only_for_the_first_version(local, form):
    pattern = "|".join(map(form.format, WORDS))
    assert our_answer(local, "pg1_regex(?, ?, 1)", ["café", pattern]) == "DataError"
    texts = ["café Word299", "word7²", "caféword7", "word7\u093f"]
    assert [our_answer(local, "pg2_regex(?, ?, 1)", [text, pattern]) for text in texts] == [1, 1, 0, 0]


@pytest.mark.parametrize(
    "pattern",
    [
        ".*tea.*milk.*honey.*",
        "^.*?tea.+milk.+honey.*$",
        r"((.*)\ytea\y(.*)milk(.*)honey)",
        r"tea[\s\S]*milk[\s\S]*honey",
        "(tea|coffee).*milk.*honey",
        "(?=.*tea)(?=.*milk.*honey)",
        "(.*tea.*honey|.*milk.*sugar)",
    ],
)
def test_the_cost_of_words_with_gaps_grows_only_with_the_length_of_the_text(local, pattern):
    assert quick_regex.prepared(pattern, 1, False).quick_length > len(RECIPE)
    assert [our_answer(local, "pg2_regex(?, ?, 1)", [RECIPE + end, pattern]) for end in ("", "Honey")] == [0, 1]


def test_a_missing_piece_ends_the_search_even_if_the_others_have_any_length(local):
    assert our_answer(local, "pg2_regex(?, ?, 1)", [RECIPE, r".*the\s+pot.*the\s+tea.*mil\w+.*honey.*"]) == 0


def test_a_timeout_names_the_pattern_as_it_was_written():
    with pytest.raises(TimeoutError, match=r"'\(a\+\)\+b'"):
        regex.matcher(quick_regex.prepared, 0.01)("a" * 60, "(a+)+b", 0)


def test_a_simple_pattern_for_the_start_of_a_text_does_not_convert_the_whole_text():
    assert quick_regex.prepared(r"^(anna|kai) \w+ 1", 1, only_ascii=False).symbol is None
    for costly in (r"\w+@", "^a|.*b", r"^[\s\S]*a[\s\S]*b", "^" + r"\w" * 100):
        assert quick_regex.prepared(costly, 1, only_ascii=False).symbol is not None
