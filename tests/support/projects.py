"""The settings and commands with which a test follows the manual."""

from __future__ import annotations

from .pages import blocks, commands


def block(page: str, word: str) -> str:
    """Return the page's one block of Python that contains ``word``."""
    (found,) = (each for each in blocks(page, "python") if word in each)
    return found


def command(page: str, words: str) -> list[str]:
    """Return the arguments of the page's one ``manage.py`` command that contains ``words``."""
    (found,) = (each[1:] for each in commands(page) if f" {words} " in f" {' '.join(each)} ")
    return found
