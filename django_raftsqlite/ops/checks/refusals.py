"""The system checks that a process also runs before its first connection, because web servers run none.

Each names something that would give wrong results without any error. A site that knows better lists its id in
``SILENCED_SYSTEM_CHECKS``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ...backend.configuration import TEST, Configuration
from . import contrib, libraries, moving

_passed: set[str] = set()
"""The aliases that need no further look, since neither models nor settings change while a process runs."""


def refuse_silent_faults(alias: str, settings_dict: Mapping[str, Any], configuration: Configuration) -> None:
    """Raise ImproperlyConfigured for the first such error of an alias.

    Three kinds of connections are not checked:

    - One to a test database, which is left to the test runner's checks.
    - One at import time, when the models are not all loaded.
    - One that is not in ``DATABASES``, since no model belongs to it.
    """
    if alias in _passed or settings_dict.get(TEST) or not apps.ready or alias not in connections:
        return
    for message in _messages(alias, configuration):
        if message.is_serious() and not message.is_silenced():
            raise ImproperlyConfigured(f"({message.id}) {message.msg} {message.hint}")
    _passed.add(alias)


def _messages(alias: str, configuration: Configuration) -> Iterator[checks.CheckMessage]:
    yield from moving.of_aliases({alias: configuration})
    if configuration.compatibility == "postgresql":
        yield from libraries.of_models(alias)
        yield from contrib.of_stored_vectors(alias)
