"""Nodes are upgraded whenever their processes end, under all faults; the last ones in the end, one by one."""

from __future__ import annotations

import os
from dataclasses import replace
from typing import Any
from unittest import mock

import pytest

from django_raftsqlite.core.common.protocols import NEWEST
from django_raftsqlite.core.node.protocol import Protocol
from tests.support.seeds import SOAK

from .scenario import make
from .simulation import run

STUCK_ON_THE_OLD_PROTOCOL, TAKES_LOCKS = 19, 25
COUNT = int(os.environ.get("RAFTSQLITE_UPGRADE_SEEDS", "8" if SOAK else "3"))
SEEDS = sorted({*range(COUNT), STUCK_ON_THE_OLD_PROTOCOL, TAKES_LOCKS})


@pytest.mark.parametrize("seed", SEEDS)
def test_members_of_two_versions_work_together_and_use_the_new_protocol_when_all_speak_it(seed: int) -> None:
    report = run(replace(make(seed), upgrade=True, services=False))
    assert report.violation is None
    assert report.done


def test_a_protocol_that_is_used_before_all_speak_it_is_found() -> None:
    """So the test above can fail: a member that speaks the old one alone stops."""

    def hasty() -> Any:
        return mock.patch.object(
            Protocol,
            "_supported_by_members",
            lambda protocol: dict.fromkeys(protocol.raft.view.members.by_address, NEWEST),
        )

    report = run(replace(make(0), upgrade=True, services=False), switched_off=hasty)
    assert report.violation is not None
    print(report.violation.splitlines()[0])
