"""PostgreSQL's built-in search configurations, which turn tokens into lexemes by stop words and stemming."""

from __future__ import annotations

from functools import cache, lru_cache
from importlib import import_module
from itertools import chain
from typing import Any, Final

from ....core.exceptions import ProgrammingError
from ....core.sqlite.determinism.stemmer import require_stemmer
from ..unicode import lower, read_data
from ..words import WordCache
from .parser import Kind, tokens

DEFAULT: Final = "english"
LANGUAGES: Final = """
    arabic armenian basque catalan danish dutch english finnish french german greek hindi hungarian indonesian irish
    italian lithuanian nepali norwegian portuguese romanian russian serbian spanish swedish tamil turkish yiddish
"""
MAX_LEXEME_BYTES: Final = 2046
_MAX_STEMMED_BYTES: Final = 1000
_ASCII_IS_ENGLISH: Final = frozenset({"hindi", "russian"})
_NOT_INDEXED: Final = (Kind.BLANK, Kind.TAG, Kind.MARKUP)


def is_too_long(token: str) -> bool:
    """Return whether PostgreSQL ignores a token for its length."""
    return len(token) > MAX_LEXEME_BYTES // 4 and len(token.encode()) > MAX_LEXEME_BYTES


class Configuration:
    """The configuration `simple`, or that of a language. Any thread may use it."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._pieces = WordCache(lambda piece: self._parse(f" {piece}"))

    def lexeme(self, kind: Kind, token: str) -> str | None:
        """Return a token's lexeme, "" for a stop word, or None if the token takes no position."""
        if kind in _NOT_INDEXED or is_too_long(token):
            return None
        if self._name != "simple" and (kind is Kind.WORD or kind is Kind.HYPHENATED):
            return self._stem(token)
        return lower(token)

    def lexemes(self, text: str) -> tuple[str, ...]:
        """Return the lexeme at each position of a text, with "" for a stop word."""
        # Only a tag contains white space, and only the start of a text makes "./a" or "~a" a path.
        if "<" in text or text.startswith((".", "~")):
            return self._parse(text)
        return tuple(chain.from_iterable(map(self._pieces.__getitem__, text.replace("\n", " ").split(" "))))

    def _parse(self, text: str) -> tuple[str, ...]:
        return tuple(lexeme for kind, token in tokens(text) if (lexeme := self.lexeme(kind, token)) is not None)

    def _stem(self, token: str) -> str:
        language = "english" if self._name in _ASCII_IS_ENGLISH and token.isascii() else self._name
        word = lower(token)
        if word in _stop_words(language):
            return ""
        if len(token.encode()) > _MAX_STEMMED_BYTES:
            return word
        return _stems(language)[word]


@lru_cache(maxsize=64)
def configuration(name: str) -> Configuration:
    """Return the configuration of this name. Raises ProgrammingError, or ImportError without the stemmer."""
    plain = lower(name).removeprefix("pg_catalog.")
    if plain != "simple" and plain not in LANGUAGES.split():
        known = ", ".join(["simple", *LANGUAGES.split()])
        raise ProgrammingError(f'text search configuration "{name:.80}" does not exist: use one of {known}')
    if plain != name:
        return configuration(plain)  # all spellings share the caches of words
    if name != "simple":
        _stemmer(name)
    return Configuration(name)


@cache
def _stemmer(language: str) -> Any:
    # snowballstemmer.stemmer() would prefer PyStemmer, whose version the members do not compare.
    require_stemmer()
    return getattr(import_module(f"snowballstemmer.{language}_stemmer"), f"{language.title()}Stemmer")


@cache
def _stems(language: str) -> WordCache[str]:
    # A stemmer has state, so threads cannot share one.
    return WordCache(lambda word: _stemmer(language)().stemWord(word) or word)


@cache
def _stop_words(language: str) -> frozenset[str]:
    lists = (line.split(" ") for line in read_data("stop_words.txt").split("\n"))
    return frozenset(word for name, *words in lists if name == language for word in words)
