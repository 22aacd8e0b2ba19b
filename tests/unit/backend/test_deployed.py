"""On a machine of deploy.sh, the site's code opens no database without the service's variables."""

import sys

import pytest

from django_raftsqlite.backend.configuration import deployed, find_problems


@pytest.fixture
def problems(tmp_path, monkeypatch):
    """Deploy a site, and return a function that checks a project's own settings in a given virtualenv."""
    for folder in ("srv/shop/venv", "etc/shop", "usr/local/bin", "home/venv"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "usr/local/bin/shop-manage").touch()
    monkeypatch.setattr(deployed, "ROOT", tmp_path)
    monkeypatch.delenv("RAFTSQLITE_DEFAULT", raising=False)

    def check(venv):
        monkeypatch.setattr(sys, "prefix", str(tmp_path / venv))
        settings = {"ENGINE": "django_raftsqlite", "NAME": tmp_path / "db.sqlite3"}
        return [str(each) for each in find_problems("default", settings)]

    return check


@pytest.mark.parametrize("value", [None, "", "{}"])
def test_the_sites_code_is_refused_without_the_variable(problems, monkeypatch, value):
    if value is not None:
        monkeypatch.setenv("RAFTSQLITE_DEFAULT", value)
    (problem,) = problems("srv/shop/venv")
    assert problem.startswith("RAFTSQLITE_DEFAULT is not")
    assert "shop-manage" in problem


def test_so_is_its_manage_py_in_another_virtualenv(problems, monkeypatch, tmp_path):
    monkeypatch.setattr(sys.modules["__main__"], "__file__", str(tmp_path / "srv/shop/manage.py"), raising=False)
    assert "sudo shop-manage" in problems("home/venv")[0]


def test_the_service_and_other_projects_on_the_machine_run(problems, monkeypatch, tmp_path):
    assert problems("home/venv") == []
    monkeypatch.setenv("RAFTSQLITE_DEFAULT", f'{{"NAME": "{tmp_path}/data.sqlite3"}}')
    assert problems("srv/shop/venv") == []
