"""A deploy refuses a release that the running members could not meet, and a restart that they could not bear."""

import json
import subprocess
import sys
from collections import defaultdict
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from unittest import mock

import pytest

from django_raftsqlite.core.common.protocols import NEWEST
from django_raftsqlite.management.deploy_steps.commands import Failure
from django_raftsqlite.management.deploy_steps.machine import Machine
from django_raftsqlite.management.deploy_steps.service import Service
from tests.support.archives import PREVIOUS, unpacked

PRESENT = Path(__file__).parents[3]
PROTOCOLS = {"0.8.0": 8, "0.10.0": 10, "0.11.0": 11, "present": NEWEST}


def versions(release):
    """Return what a deploy learns of a release."""
    return {"package": release, "protocol": PROTOCOLS[release]}


@pytest.mark.slow
@pytest.mark.parametrize("steps", [PREVIOUS, PRESENT], ids=["previous", "present"])
def test_the_steps_of_both_releases_learn_the_protocol_of_both(steps):
    """Users commit the steps, which ask the installed release and the new one."""

    def run_with(release, script):
        return subprocess.check_output([sys.executable, "-c", script], cwd=unpacked(release), text=True)

    question = run_with(
        steps, "from django_raftsqlite.management.deploy_steps.machine import VERSIONS; print(VERSIONS)"
    )
    answers = [json.loads(run_with(release, question)) for release in (PREVIOUS, PRESENT)]
    assert [answer["protocol"] for answer in answers] == [PROTOCOLS[PREVIOUS.name.split("-")[1]], NEWEST]


@pytest.mark.parametrize(
    ("old", "new", "runs", "is_refused"),
    [
        ("0.10.0", "present", True, True),
        ("0.8.0", "present", True, True),
        ("0.10.0", "present", False, False),
        ("0.10.0", "0.11.0", True, False),
        ("0.11.0", "present", True, False),
    ],
)
@pytest.mark.slow
def test_a_running_machine_cannot_skip_0_11_0(old, new, runs, is_refused):
    machine = mock.MagicMock(_state=defaultdict(dict), _name="a site that is not installed")
    machine._build_venv.return_value = Path("new"), versions(new)
    machine._versions.return_value = versions(old)
    machine._refuse_protocols = partial(Machine._refuse_protocols, machine)
    machine._service.is_active.return_value = runs
    machine._service.why_no_leader.return_value = None
    with pytest.raises(Failure, match=r"each release up to 0\.11\.0 first") if is_refused else nullcontext():
        Machine.prepare(machine, "1", "an id")


@pytest.mark.parametrize(("stuck", "is_refused"), [("a", False), ("b", True), ("ab", True)])
def test_only_the_other_voters_must_be_healthy_for_a_restart(monkeypatch, stuck, is_refused):
    members = [
        {"address": each, "role": "follower", "reachable": True, "heard": 0, "stuck": each in stuck} for each in "abc"
    ]
    service = mock.Mock(_clusters=lambda: [{"node": "a", "members": members}])
    monkeypatch.setattr("django_raftsqlite.management.deploy_steps.service.wait", lambda _, problem: problem())
    with pytest.raises(Failure, match=r"start or replace b\.") if is_refused else nullcontext():
        Service.require_majority_without_me(service)


def test_a_machine_that_answers_after_an_election_counts_as_serving():
    """A rollback then asks for a majority before it restarts the machine."""
    machine = mock.MagicMock(_state=defaultdict(dict), _name="a site that is not installed")
    machine._build_venv.return_value = Path("new"), versions("present")
    machine._versions.return_value = versions("present")
    service = machine._service
    service.why_no_leader.return_value = None
    service.why_no_answer.side_effect = lambda: None if service.why_no_leader.called else "503"
    Machine.prepare(machine, "1", "an id")
    machine._files.save.assert_any_call(served=True)
