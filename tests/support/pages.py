"""Helpers that extract code blocks from the documentation, so that tests can run the examples."""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from textwrap import dedent

DOCS = Path(__file__).resolve().parents[2] / "docs"


def blocks(page: str, language: str) -> list[str]:
    """Return a page's code blocks in one language, including blocks within lists."""
    found = re.findall(r"^ *```(\S*)\n(.*?)^ *```$", (DOCS / page).read_text(), re.M | re.S)
    return [dedent(block) for written_in, block in found if written_in == language]


def commands(page: str) -> list[list[str]]:
    """Return the words of each shell command on a page, without comments."""
    lines = "".join(blocks(page, "")).replace("\\\n", " ").splitlines()
    return [words for line in lines if (words := shlex.split(line, comments=True))]


def setups(page: str) -> list[str]:
    """Return a page's blocks of settings that switch a project to this backend."""
    return [block for block in blocks(page, "python") if '["django_raftsqlite", *INSTALLED_APPS]' in block]


ROUTINE = {
    "members.md": ("Add a machine", "Move to a new address", "All addresses change"),
    "deployment.md": ("Deploy your own code with a migration",),
    "security.md": ("Renew a certificate",),
}
"""The sections outside the runbook that have an operator's commands."""


def procedures() -> str:
    """Return the runbook, followed by the routine tasks of the other pages, without their subsections."""
    routine = [
        re.search(rf"^## {heading}\n.*?(?=^##)", (DOCS / page).read_text(), re.M | re.S)[0]
        for page, headings in ROUTINE.items()
        for heading in headings
    ]
    return "\n".join([(DOCS / "runbook.md").read_text(), *routine])
