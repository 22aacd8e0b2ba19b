"""The first step of a deploy, which changes no service, refuses a release that the running members could not meet."""

import zipfile
from collections import defaultdict
from contextlib import nullcontext
from pathlib import Path
from unittest import mock

import pytest

from django_raftsqlite.common.protocols import NEWEST
from django_raftsqlite.management.deploy_steps.commands import Failure
from django_raftsqlite.management.deploy_steps.machine import Machine


def versions(release):
    """Return what a deploy learns of a release, from its wheel."""
    protocol = NEWEST
    if release != "present":
        (wheel,) = Path(__file__).parents[1].glob(f"fixtures/*/*-{release}-*.whl")
        exec(zipfile.Path(wheel, "django_raftsqlite/common/protocols.py").read_text(), names := {})
        protocol = names["NEWEST"]
    return {"package": release, "protocol": protocol, "sqlite": "3.55"}


@pytest.mark.parametrize(
    ("old", "new", "runs", "is_refused"),
    [
        ("0.8.0", "present", True, True),
        ("0.7.0", "present", True, True),
        ("0.8.0", "present", False, False),
        ("0.8.0", "0.9.0", True, False),
        ("0.9.0", "present", True, False),
    ],
)
def test_a_running_machine_cannot_skip_0_9_0(old, new, runs, is_refused):
    machine = mock.MagicMock(_state=defaultdict(dict), _name="a site that is not installed")
    machine._build_venv.return_value = Path("new"), versions(new)
    machine._versions.return_value = versions(old)
    machine._service.is_active.return_value = runs
    machine._service.why_no_leader.return_value = None
    with pytest.raises(Failure, match=r"each release up to 0\.9\.0 first") if is_refused else nullcontext():
        Machine.prepare(machine, "1", "an id")
