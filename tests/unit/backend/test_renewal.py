"""A member uses changed certificate files only once they make a valid whole."""

from __future__ import annotations

import shutil
import time

import pytest

from django_raftsqlite.core.raft.config import RaftConfig
from django_raftsqlite.core.raft.net.certificates import Certificates
from django_raftsqlite.management.init.certificates import init_authority, issue_certificate

DAY = 86400
HOST = "127.0.0.1"


@pytest.fixture
def in_use(tmp_path):
    init_authority(tmp_path, "site", 1000)
    issue_certificate(tmp_path, [HOST], 10, tmp_path)
    (tmp_path / "new").mkdir()
    files = {"certificate": tmp_path / f"{HOST}.pem", "key": tmp_path / f"{HOST}.key"}
    return Certificates(RaftConfig(f"{HOST}:1", (), tmp_path, authority=(tmp_path / "authority.pem",), **files))


def days_left(certificates):
    return round((certificates.expires - time.time()) / DAY)


def test_a_new_pair_is_used_when_both_of_its_files_are_there(in_use, tmp_path):
    old = in_use.server
    issue_certificate(tmp_path, [HOST], 500, tmp_path / "new")
    shutil.copy(tmp_path / "new" / f"{HOST}.pem", tmp_path)
    in_use.refresh(1)
    assert (in_use.server, days_left(in_use)) == (old, 10)
    assert "cannot be used" in in_use.problem
    shutil.copy(tmp_path / "new" / f"{HOST}.key", tmp_path)
    in_use.refresh(2)
    assert in_use.server is not old
    assert (in_use.problem, days_left(in_use)) == (None, 500)


@pytest.mark.parametrize("fault", ["another host", "another authority", "missing"])
def test_files_that_members_would_refuse_are_not_used(in_use, tmp_path, fault):
    old, new = (in_use.server, in_use.client), tmp_path / "new"
    init_authority(new, "stranger", 1000)
    host = "127.0.0.2" if fault == "another host" else HOST
    issue_certificate(new if fault == "another authority" else tmp_path, [host], 500, new)
    for suffix in (".pem", ".key"):
        shutil.copy(new / f"{host}{suffix}", tmp_path / f"{HOST}{suffix}")
    if fault == "missing":
        (tmp_path / f"{HOST}.key").unlink()
    in_use.refresh(1)
    assert ((in_use.server, in_use.client), days_left(in_use)) == (old, 10)
    assert f"{HOST}.pem" in in_use.problem
