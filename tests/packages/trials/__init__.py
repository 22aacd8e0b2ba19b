"""The app that is copied into each project. Each file by topic has one function for each package.

The function runs while Django loads the models. It gets the module ``models``, may define more, and returns a
:class:`~.registry.Job`. Answers name rows by their names, because UUIDs differ from run to run.
"""

from __future__ import annotations

from importlib import import_module

from .registry import TRIALS, Trial

TOPICS = "accounts caches content fields history logins monitoring postgresql queries sites tasks tools trees uploads"


def all_trials() -> dict[str, Trial]:
    """Return the trials by their packages' names. This imports none of the packages."""
    for topic in TOPICS.split():
        import_module(f"{__name__}.{topic}")
    return TRIALS
