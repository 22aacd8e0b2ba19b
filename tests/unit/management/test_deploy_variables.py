"""A line of ``machines/environment`` gives the service the value that its author meant, or is refused by number."""

from __future__ import annotations

import random
from contextlib import suppress

import pytest

from django_raftsqlite.management.deploy_steps.commands import Failure
from django_raftsqlite.management.deploy_steps.variables import parse, unquote
from tests.process import systemctl


@pytest.mark.parametrize(
    ("line", "value"),
    [
        ("export A=key", "key"),
        ('A="tulip42"  # renewed in May', "tulip42"),
        ("  A = two words ", "two words"),
        ("A=#p9(e$xb8y#g&", "#p9(e$xb8y#g&"),
        ("A=Shop's", "Shop's"),
        ("A='one\ntwo \\n ${B} # three'", "one\ntwo \\n ${B} # three"),
        (r'A="\"a\\n"', r'"a\n'),
        ("# C:\\\nA=", ""),
    ],
)
def test_a_line_from_a_dotenv_file_keeps_its_meaning(line: str, value: str) -> None:
    assert {name: unquote(text) for name, text in parse(f"{line}\n", "environment").items()} == {"A": value}


@pytest.mark.parametrize(
    "line",
    ["A=s3cret # old", "A= # none", "A: s3cret", "A-B=1", 'A="s3cret', r"A=a\b", r'A="a\nb"', "A=${B}/c", "A=\ufeff"],
)
def test_a_doubtful_line_is_refused_by_its_number_and_not_shown(line: str) -> None:
    with pytest.raises(Failure, match=r"^environment, line 4: (?!.*s3cret)"):
        parse(f"B='1\n2'\n\n{line}\nC=3\n", "environment")


@pytest.mark.slow
@pytest.mark.skipif(not systemctl.LIBRARIES, reason="systemd is not installed")
def test_systemd_reads_each_accepted_value_as_the_deploy_does() -> None:
    chance, accepted = random.Random(0), 0
    for _ in range(5000):
        quote, text = chance.choice(["", "'", '"']), "".join(chance.choices("aén \t\n\\'\"#;$`=%", k=4))
        with suppress(Failure):
            found = parse(f"A={quote}{text}{quote}\nB=1\n", "environment")
            installed = "".join(f"{name}={value}\n" for name, value in found.items())
            assert systemctl.variables_in(installed) == {name: unquote(value) for name, value in found.items()}
            accepted += 1
    assert accepted > 2000
