"""The type tsquery: its tree, its text, and the four ways to make a query from a user's text.

SQL functions pass a query as the text that PostgreSQL prints, such as `'fat' & ( 'rat' | 'cat':* )`. The empty query
is "" as text, and None as a tree.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Final, NoReturn, TypeAlias

from ....core.exceptions import DataError, OperationalError, ProgrammingError
from ..words import LETTER, classes
from .configurations import Configuration, configuration
from .parser import WHITE
from .vectors import MAX_POSITION, QUOTED, quote, unquote

MAX_LENGTH: Final = 20_000
"""The most characters of a search text."""
MAX_TERMS: Final = 2000
MAX_NESTING: Final = 40
"""The most parentheses and negations around a term. It keeps each recursion far from Python's limit."""

OR = "|"
AND = "&"
PHRASE = "<"
_OPERATORS: Final = (OR, AND, PHRASE)
"""The binary operators, of which the last binds most tightly."""


@dataclass(frozen=True, eq=False)
class Term:
    """A lexeme to find, perhaps as a prefix, and perhaps only with some weights. "" stands for a stop word."""

    lexeme: str
    prefix: bool = False
    weights: str = ""


@dataclass(frozen=True)
class Not:
    """The negation of a query."""

    operand: Query


@dataclass(frozen=True)
class Chain:
    """Operands that one operator joins from left to right, each with its distance from the previous in a phrase."""

    operator: str
    operands: list[Query] = field(default_factory=list)
    distances: list[int] = field(default_factory=list)


Query: TypeAlias = Term | Not | Chain
_Token: TypeAlias = Query | str | int
"""An operand, an operator, a parenthesis, or the distance of a phrase operator."""

_SPACES: Final = re.compile(f"[{WHITE}]*")
_OPERAND: Final = re.compile(rf"({QUOTED}|(?!')(?:[^{WHITE}!&|()<:\\]|\\.)+)(?::([A-Da-d*]*))?", re.DOTALL)
_OPERATOR: Final = re.compile("[&|)]|<(-|[0-9]+)>")
_WEB_GAP: Final = re.compile(f"[{WHITE}!&|()<]*")
_WEB_OPERAND: Final = re.compile(f'"[^"]*"?|.[^{WHITE}!&|()<:"]*', re.DOTALL)
_WEB_OR: Final = re.compile(f"[oO][rR](?=[^-_A-Za-z0-9{LETTER}][{WHITE}]*[^{WHITE}])")


def terms(query: Query | None) -> Iterator[Term]:
    """Yield the terms of a query from left to right."""
    if isinstance(query, Term):
        yield query
    elif query is not None:
        for operand in [query.operand] if isinstance(query, Not) else query.operands:
            yield from terms(operand)


def show(query: Query | None, outer: int = 0) -> str:
    """Print a query, in parentheses if it binds less tightly than the operator at place ``outer``."""
    if query is None:
        return ""
    if isinstance(query, Term):
        flags = "*" * query.prefix + query.weights
        return quote(query.lexeme) + (flags and f":{flags}")
    if isinstance(query, Not):
        return "!" + show(query.operand, len(_OPERATORS))
    level = _OPERATORS.index(query.operator)
    words = [show(query.operands[0], level)]
    for distance, operand in zip(query.distances[1:], query.operands[1:], strict=True):
        if query.operator == PHRASE:
            words += ["<->" if distance == 1 else f"<{distance}>", show(operand, level + 1)]
        else:
            words += [query.operator, show(operand, level)]
    return f"( {' '.join(words)} )" if level < outer else " ".join(words)


def _refuse(what: str) -> NoReturn:
    raise OperationalError(f"the search query has more than {what}: shorten the text that is searched for")


def _syntax_error(text: str) -> ProgrammingError:
    return ProgrammingError(f'syntax error in tsquery: "{text:.200}"')


def _term(lexeme: str, flags: str) -> Term:
    return Term(lexeme, "*" in flags, "".join(weight for weight in "ABCD" if weight in flags))


def _operand(text: str, config: Configuration, operator: str = PHRASE, flags: str = "") -> Query:
    """Return the query for a piece of a user's text, still with its inner stop words."""
    lexemes = list(config.lexemes(text))
    used = [place for place, lexeme in enumerate(lexemes) if lexeme] or [0]
    found: list[Query] = [_term(lexeme, flags) for lexeme in lexemes[used[0] : used[-1] + 1] or [""]]
    return found[0] if len(found) == 1 else Chain(operator, found, [1] * len(found))


def _raw_tokens(text: str, config: Configuration | None) -> Iterator[_Token]:
    """Yield the tokens of tsquery's own syntax. Without a configuration, each word is a lexeme as it stands."""
    shape = classes(text)
    place = 0
    wants_operand = True
    depth = 0
    while (place := _skip(_SPACES, shape, place)) < len(text):
        if wants_operand and text[place] in "!(":
            yield text[place]
            depth += text[place] == "("
            place += 1
            continue
        match = (_OPERAND if wants_operand else _OPERATOR).match(shape, place)
        if match is None or (depth := depth - (match[0] == ")")) < 0:
            raise _syntax_error(text)
        if wants_operand:
            word = unquote(text[place : match.end(1)])
            flags = (match[2] or "").upper()
            yield _operand(word, config, PHRASE, flags) if config else _term(word, flags)
        elif match[1]:
            distance = 1 if match[1] == "-" else int(match[1].lstrip("0")[:6] or 0)
            if distance > MAX_POSITION + 1:
                raise DataError(f"distance in phrase operator must be between zero and {MAX_POSITION + 1}")
            yield distance
        else:
            yield match[0]
        place = match.end()
        wants_operand = not wants_operand and match[0] != ")"


def _web_tokens(text: str, config: Configuration) -> Iterator[_Token]:
    """Yield the tokens of a search engine's syntax: words, "phrases", `or` and `-`. No text is a syntax error."""
    shape = classes(text)
    place = 0
    wants_operand = True
    while (place := _skip(_WEB_GAP, shape, place)) < len(text):
        if not wants_operand:
            is_or = _WEB_OR.match(shape, place) is not None
            yield OR if is_or else AND
            place = place + 2 * is_or
            wants_operand = True
        elif text[place] == "-":
            yield "!"
            place += 1
        else:
            end = _skip(_WEB_OPERAND, shape, place)
            yield _operand(text[place:end].strip('"'), config)
            place = end
            wants_operand = False
    if wants_operand:
        yield Term("")


def _skip(pattern: re.Pattern[str], text: str, place: int) -> int:
    match = pattern.match(text, place)
    return match.end() if match else place


def _tree(tokens: list[_Token], text: str) -> Query | None:
    """Arrange tokens by the precedence of their operators."""
    rest = ["", *reversed(tokens)]

    def operand(depth: int) -> Query:
        if depth > MAX_NESTING:
            _refuse(f"{MAX_NESTING} levels of parentheses and negations")
        found = rest.pop()
        if found == "!":
            return Not(operand(depth + 1))
        if found == "(":
            found = chain(0, depth + 1)
            if rest.pop() != ")":
                raise _syntax_error(text)
        if isinstance(found, str | int):
            raise _syntax_error(text)
        return found

    def chain(level: int, depth: int) -> Query:
        found = Chain(_OPERATORS[level])
        token = None
        while True:
            found.distances.append(token if isinstance(token, int) else 0)
            found.operands.append(operand(depth) if found.operator == PHRASE else chain(level + 1, depth))
            if found.operator != (PHRASE if isinstance(rest[-1], int) else rest[-1]):
                return found if len(found.operands) > 1 else found.operands[0]
            token = rest.pop()

    query = chain(0, 0) if tokens else None
    if len(rest) > 1:
        raise _syntax_error(text)
    return query


def _without_stop_words(query: Query) -> tuple[Query | None, int, int]:
    """Remove the stop words. Also return the distances lost at the left and right, which an outer phrase adds."""
    if isinstance(query, Term):
        return query if query.lexeme else None, 0, 0
    if isinstance(query, Not):
        operand, left, right = _without_stop_words(query.operand)
        return operand and Not(operand), left, right
    kept = Chain(query.operator)
    left = 0
    right = 0
    for place, each in enumerate(query.operands):
        operand, before, after = _without_stop_words(each)
        gap = right + query.distances[place] + before if place else before
        if query.operator != PHRASE:
            if not kept.operands:
                left, right = (before, after) if operand else (max(left, before),) * 2
            elif operand:
                left = right = 0
        else:
            left = left if kept.operands else gap
            right = after if operand else gap
        if operand:
            kept.operands.append(operand)
            kept.distances.append(gap)
    return kept if len(kept.operands) > 1 else next(iter(kept.operands), None), left, right


def _bounded(query: Query | None) -> Query | None:
    if sum(1 for _ in terms(query)) > MAX_TERMS:
        _refuse(f"{MAX_TERMS} words")
    return query


@lru_cache(maxsize=32)
def parse(text: str) -> Query | None:
    """Read the text of a tsquery. Callers must not change the result."""
    if len(text) > 10 * MAX_LENGTH:  # quotes, operators and the parts of words make it longer than the search text
        _refuse(f"{10 * MAX_LENGTH} characters")
    return _bounded(_tree(list(_raw_tokens(text, None)), text))


def normalize(text: str) -> str:
    """Implement the cast of text to tsquery."""
    return show(parse(text))


def from_text(function: str, config: str, text: str) -> str:
    """Return the query that one of PostgreSQL's functions, such as `plainto_tsquery`, makes of a user's text."""
    if len(text) > MAX_LENGTH:
        _refuse(f"{MAX_LENGTH} characters")
    chosen = configuration(config)
    if function == "to_tsquery":
        query = _tree(list(_raw_tokens(text, chosen)), text)
    elif function == "websearch_to_tsquery":
        query = _tree(list(_web_tokens(text, chosen)), text)
    else:
        query = _operand(text, chosen, AND if function == "plainto_tsquery" else PHRASE)
    return show(_bounded(query and _without_stop_words(query)[0]))


def combine(operator: str, left: str, right: str) -> str:
    """Join two queries by AND or OR. An empty query is left out."""
    operands = [query for query in (parse(left), parse(right)) if query]
    return show(Chain(operator, operands, [0, 0]) if len(operands) > 1 else next(iter(operands), None))


def negate(text: str) -> str:
    """Return the negation of a query. The empty query stays empty."""
    query = parse(text)
    return show(query and Not(query))
