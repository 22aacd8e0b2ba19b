"""Runs one package's trial in all ways, and tells where the outcome contradicts the package's row."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import zip_longest

from django_raftsqlite.ops.packages.table import Package, Result

from .project import Bench, Project, StepFailed


def faults(package: Package, bench: Bench, show: Callable[[str], object]) -> list[str]:
    """Return what contradicts a row. ``show`` gets PostgreSQL's answers."""
    found = []
    for keys in ("integer", "uuid"):
        try:
            found += [f"{keys} keys: {each}" for each in _of_project(package, Project(package, keys, bench), show)]
        except StepFailed as error:
            return [*found, f"{keys} keys: {error}"]
    return found


def _of_project(package: Package, project: Project, show: Callable[[str], object]) -> Iterator[str]:
    keep = ["keep"] if project.trial.is_copied else []
    theirs = project.run("postgresql", "makemigrations", "migrate", "fill", *keep, "ask")
    show("\n".join(theirs))
    if not theirs:
        yield "the trial has no answers"
    unadvised = "unadvised_machine" if package.fault and package.fault.only_in_clusters else "unadvised"
    if package.fault and package.check_id not in (said := _failure(project, unadvised, "check_settings")):
        yield f"without the advice, {package.check_id} is not reported: {said}"
    if package.result is Result.CANNOT_WORK:
        yield from _of_hopeless(project, theirs, show)
        return
    yield from _differences("here", theirs, project.run("advised", "migrate", "check", "fill", "ask", "recognize"))
    if project.trial.is_copied:
        yield from _differences("after raft copy", theirs, project.run("copying", "copy", "ask"))
    if project.trial.keeps_state:
        with project.cluster():
            project.run("machine_0", "migrate", "fill")
            yield from _differences("on another machine", theirs, project.run("machine_1", "ask"))


def _of_hopeless(project: Project, theirs: list[str], show: Callable[[str], object]) -> Iterator[str]:
    """With its check silenced, a package that cannot work must fail or differ."""
    try:
        ours = project.run("advised", "migrate", "fill", "ask")
    except StepFailed as error:
        ours = str(error).splitlines()[-1:]
    show(f"here: {ours}")
    if ours == theirs:
        yield "it works"


def _failure(project: Project, settings: str, step: str) -> str:
    try:
        project.run(settings, step)
    except StepFailed as error:
        return str(error)
    return ""


def _differences(where: str, theirs: list[str], ours: list[str]) -> Iterator[str]:
    for number, (expected, got) in enumerate(zip_longest(theirs, ours), 1):
        if expected != got:
            yield f"answer {number} is {expected} on PostgreSQL, and {got} {where}"
