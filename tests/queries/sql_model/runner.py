"""Runs a case on both databases, judges the answers, and shrinks a failure."""

from __future__ import annotations

from dataclasses import dataclass, replace
from itertools import islice
from typing import Any

from django.db import Error, NotSupportedError
from django.db.models import QuerySet

from ..databases import Databases, as_default
from .cases import Case
from .differences import Difference, Mismatch, excuse, mismatches
from .ways import NAMES

EQUAL = "equal"
EQUAL_ERROR = "equal error"
EXCUSED = "excused"
REFUSED = "refused"
DIFFERENT = "different"
INVALID = "invalid"
"""Django rejects the case before PostgreSQL answers, which is a mistake of the model."""
_WORST_FIRST = (INVALID, DIFFERENT, REFUSED, EXCUSED, EQUAL, EQUAL_ERROR)


@dataclass(frozen=True)
class Outcome:
    case: Case
    verdict: str
    expected: Any
    seen: Any
    reason: str = ""
    mismatch: Mismatch | None = None

    @property
    def symptom(self) -> tuple[Any, ...]:
        """What a simpler case must share with this one, to count as the same failure."""
        errors = (type(each) if isinstance(each, Exception) else None for each in (self.expected, self.seen))
        place = self.mismatch.place[:1] if self.mismatch else ()
        return self.verdict, *errors, place if place in {("columns",), ("rowcount",)} else ()

    def __str__(self) -> str:
        found = self.mismatch or Mismatch((), self.expected, self.seen)
        place = f"at {list(found.place)}, " if found.place else ""
        code = self.case.code + ("  # a later run" if self.case.exchanged else "")
        return f"{code}\n    {place}PostgreSQL: {_short(found.expected)}\n    here: {_short(found.seen)}"


def _short(answer: Any) -> str:
    text = f"{type(answer).__name__}: {answer}".splitlines()[0] if isinstance(answer, Exception) else repr(answer)
    return text if len(text) <= 300 else f"{text[:300]}..."


class Runner:
    def __init__(self, databases: Databases) -> None:
        self.databases = databases

    def answers(self, case: Case) -> tuple[Any, Any]:
        """Return the result or the exception of PostgreSQL, and ours."""
        code = compile(case.code, "<case>", "eval")
        found = []
        for connection in self.databases:
            with as_default(connection):
                try:
                    answer = eval(code, NAMES)
                    found.append(list(answer) if isinstance(answer, QuerySet) else answer)
                except Exception as error:
                    found.append(error)
        return found[0], found[1]

    def run(self, case: Case) -> Outcome:
        """Return the worst outcome of a case and its later runs, which may use the plan that the first has left."""
        if case.exchanged:
            self.answers(replace(case, exchanged=()))
        return min(map(self._judge, (case, *case.later_runs())), key=lambda each: _WORST_FIRST.index(each.verdict))

    def _judge(self, case: Case) -> Outcome:
        expected, seen = self.answers(case)
        if isinstance(expected, Exception) and not isinstance(expected, Error):
            return Outcome(case, INVALID, expected, seen, _short(expected))
        if not (found := list(mismatches(expected, seen))):
            if isinstance(expected, Error):
                return Outcome(case, EQUAL_ERROR, expected, seen, type(expected).__name__)
            return Outcome(case, EQUAL, expected, seen)
        if isinstance(seen, NotSupportedError):
            return Outcome(case, REFUSED, expected, seen, str(seen))
        if rule := excuse(Difference(case, expected, seen, found, self.answers)):
            return Outcome(case, EXCUSED, expected, seen, rule, found[0])
        return Outcome(case, DIFFERENT, expected, seen, mismatch=found[0])

    def shrink(self, outcome: Outcome, rounds: int = 8) -> Outcome:
        """Return a shorter case that ends in the same way, or else the same case."""
        for _ in range(rounds):
            tried = map(self.run, islice(outcome.case.simpler(), 30))
            if (simpler := next((each for each in tried if each.symptom == outcome.symptom), None)) is None:
                break
            outcome = simpler
        return outcome
