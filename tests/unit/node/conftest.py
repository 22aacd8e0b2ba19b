"""Each test begins with the machine's own clock."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from tests.support import clocks


@pytest.fixture(autouse=True)
def _real_time_afterwards() -> Iterator[None]:
    yield
    clocks.patches.undo()
