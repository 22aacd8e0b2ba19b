"""What ``deploy.sh`` makes of the machines' answers. Here, ssh runs each command in a folder for that machine."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from django_raftsqlite.management.init.site_plan import Plan, Project

pytestmark = [pytest.mark.slow, pytest.mark.skipif(shutil.which("flock") is None, reason="flock is not installed")]

HOSTS = OLD, NEW = "old.example", "new.example"
PROGRAMS = {
    "ssh": """shift 4; export HOST=${1#*@}
        exec sh -c "$(printf %s "$2" | sed "s,/var/lib/\\|/etc/,$ROOT/$HOST&,g")" """,
    "rsync": f'mkdir -p "$ROOT/{NEW}/var/lib/shop-deploy/shared" "$ROOT/{OLD}/var/lib/shop-deploy/shared"',
    "python3": f'shift 5; echo "$*" >>"$ROOT/calls"; [ $HOST = {OLD} ] && echo same serving || echo same new',
    "systemctl": f"[ $HOST = {OLD} ]",
    "shop-manage": """echo "$*" >>"$ROOT/calls"; cat "$ROOT/status"
        case $* in *--wait*) rm -f "$ROOT/election" ;; esac; [ ! -e "$ROOT/election" ]""",
}


def add_machine(
    root: Path, *, role: str = "newcomer", release: str = "", named: tuple[str, ...] = (NEW,)
) -> list[str]:
    """Deploy to an empty machine that has that ``release``, and return its steps and the commands of the member."""
    texts = Plan("shop", None, HOSTS, "shop").files(Project("shop.settings", "shop.wsgi:application", False, ()))
    status = {"members": [{"address": f"{NEW}:7100", "role": role}, {"address": f"{OLD}:7100", "role": "leader"}]}
    texts |= {"manage.py": "", "requirements.txt": "", "status": json.dumps(status, indent=2)}
    texts |= {f"{OLD}/etc/shop/release": "3 same same", f"{NEW}/etc/shop/release": release}
    texts |= {f"bin/{name}": f"#!/bin/sh\n{script}\n" for name, script in PROGRAMS.items()}
    for name, text in texts.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
        (root / name).chmod(0o755)
    environment = {"PATH": f"{root}/bin:{os.environ['PATH']}", "ROOT": str(root)}
    subprocess.run(["sh", "./deploy.sh", *named], cwd=root, env=environment, timeout=60, check=True)
    return (root / "calls").read_text().splitlines()


@pytest.mark.parametrize(("role", "flag"), [("learner", " --learner"), ("newcomer", ""), ("follower", "")])
def test_a_read_replica_stays_one(tmp_path: Path, role: str, flag: str) -> None:
    assert f"raft add {NEW}:7100{flag}" in add_machine(tmp_path, role=role)


def test_a_machine_is_added_after_an_election_that_is_under_way(tmp_path: Path) -> None:
    (tmp_path / "election").touch()
    assert f"raft add {NEW}:7100" in add_machine(tmp_path)


def test_the_release_of_a_machine_without_a_node_outdates_no_member(tmp_path: Path) -> None:
    """It may have belonged to an earlier cluster, which has counted more deploys."""
    assert "prepare 3 same" in add_machine(tmp_path, release="57 other other")


def test_a_sites_only_machine_admits_the_others_before_it_is_told_to_join_them(tmp_path: Path) -> None:
    calls = add_machine(tmp_path, named=())
    assert calls.index(f"raft add {NEW}:7100") < calls.index("update first") < calls.index("start member")
