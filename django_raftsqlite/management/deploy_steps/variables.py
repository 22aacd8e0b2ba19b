"""Reads files of variables, and accepts only lines that mean the same to systemd as in a ``.env`` file."""

from __future__ import annotations

import re

from .commands import Failure

LINE = re.compile(
    r"""[ \t]*(?:
        (?:[#;].*)?
        | (?:export[ \t]+)? (?P<name>[A-Za-z_][A-Za-z0-9_]*) [ \t]*= (?:
            [ \t]* (?P<quoted>'[^']*' | "(?:[^"\\]|\\[\s\S])*") [ \t]*(?:[ \t][#].*)?
            | (?![ \t]*['"]) (?P<plain>.*)
        )
        | (?P<other>.+)
    )\n""",
    re.VERBOSE,
)
ESCAPE = re.compile(r'\\(?:(["\\`$])|\n)')
"""The escapes that systemd knows within double quotes (systemd.exec(5))."""


def parse(text: str, file: str | None = None) -> dict[str, str]:
    """Return the variables, with their values still quoted. If ``file`` is named, a doubtful line raises Failure."""
    variables = {}
    for line in LINE.finditer(text):
        if file and (doubt := _doubt(line)):
            number = text.count("\n", 0, line.start()) + 1
            raise Failure(f"{file}, line {number}: {doubt}")  # the line itself may be a secret
        if line["name"]:
            variables[line["name"]] = line["quoted"] or line["plain"].strip(" \t")
    return variables


def unquote(value: str) -> str:
    """Return the text that a value from :func:`parse` stands for."""
    return ESCAPE.sub(r"\1", value[1:-1]) if value[:1] == '"' else value[1:-1] if value[:1] == "'" else value


def _doubt(line: re.Match[str]) -> str | None:
    plain = line["plain"] or ""
    quoted = line["quoted"] or ""
    unescaped = ESCAPE.sub(" ", quoted) if quoted[:1] == '"' else plain
    if line["other"]:
        return "write NAME=value, with quotes around the whole value or none"
    if "\ufeff" in plain + quoted:
        return "delete the invisible byte-order mark in this value"
    if re.search(r"\s#", plain):
        return "move the comment to a line of its own, or put the value in single quotes"
    if "\\" in plain or re.search(r"\\[nrt']|\$\{\w+(\}|:-)", unescaped):
        return "systemd expands neither \\n nor ${NAME}, and may drop a backslash. Write the value in single quotes."
    return None
