"""Only the releases of APSW that pyproject.toml admits are used."""

import subprocess
import sys
import tomllib

import apsw
import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.core.sqlite.supported import install_advice, require_supported_apsw
from tests.support.sites import ROOT


def test_the_range_is_that_of_the_requirements():
    requirements = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    assert install_advice().split('"')[1] in requirements
    require_supported_apsw()


@pytest.mark.parametrize("version", ["3.54.0.9", "3.99.0.0", "4.0.0.0"])
def test_another_apsw_opens_no_database(version, tmp_path, monkeypatch):
    monkeypatch.setattr(apsw, "apsw_version", lambda: version)
    with pytest.raises(dbapi.NotSupportedError, match=f"cannot use apsw {version}. Run pip install"):
        dbapi.connect(tmp_path / "db.sqlite3")
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_another_apsw_stops_the_start_of_a_site():
    script = "import apsw; apsw.apsw_version = lambda: '3.99.0.0'; import django_raftsqlite.base"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=False)
    assert "ImproperlyConfigured: This release of django-raftsqlite cannot use apsw 3.99.0.0" in done.stderr
