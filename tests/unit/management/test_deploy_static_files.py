"""Which static files a deploy finds missing or out of date: those that collectstatic would add or change."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from django_raftsqlite.management import deploy_steps

pytestmark = pytest.mark.slow

SCRIPT = Path(deploy_steps.__file__).with_name("project_settings.py").read_text()
FILES = {
    "manage.py": "import os, sys\nos.environ['DJANGO_SETTINGS_MODULE'] = 'conf'\n"
    "from django.core.management import execute_from_command_line\nexecute_from_command_line(sys.argv)",
    "conf.py": """
INSTALLED_APPS = ["django.contrib.staticfiles", "shop"]
STATIC_URL, STATIC_ROOT, STATICFILES_DIRS = "/static/", "static", ["assets", ("lib", "vendor")]
STORAGES = {"staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.%s"}}
""",
    "shop/__init__.py": "",
    "shop/static/site.js": "hidden by the one in assets",
    "shop/static/site.css": "a { background: url(logo.png) }",
    "assets/site.js": "let a;",
    "assets/logo.png": "png",
    "vendor/old.js": "let old;",
}


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def python(folder: Path, *words: str) -> str:
    return subprocess.run([sys.executable, *words], cwd=folder, capture_output=True, text=True, check=True).stdout


def uncollected(folder: Path) -> set[str]:
    return set(json.loads(python(folder, "-c", SCRIPT))["uncollected"])


@pytest.mark.parametrize("kept", ["plain", "plain and hashed", "hashed"])
def test_new_and_changed_files_of_every_finder_count_and_no_model_is_loaded(tmp_path: Path, kept: str) -> None:
    storage = "StaticFilesStorage" if kept == "plain" else "ManifestStaticFilesStorage"
    write(tmp_path, {**FILES, "conf.py": FILES["conf.py"] % storage})
    python(tmp_path, "manage.py", "collectstatic", "--noinput")
    for name in ("site.js", "site.css", "logo.png", "lib/old.js") if kept == "hashed" else ():
        (tmp_path / "static" / name).unlink()
    write(tmp_path, {"shop/models.py": "1 / 0", "assets/.hidden": "", "assets/site.js~": "", "other/static/a.js": ""})
    assert uncollected(tmp_path) == set()
    write(tmp_path, {"assets/site.js": "let b;", "vendor/new.js": "", "shop/static/LICENSE": ""})
    assert uncollected(tmp_path) == {"site.js", "lib/new.js", "LICENSE"}


def test_a_finder_that_fails_is_named(tmp_path: Path) -> None:
    write(tmp_path, {**FILES, "conf.py": FILES["conf.py"] % "StaticFilesStorage" + "STATICFILES_FINDERS = ['no.F']"})
    (problem,) = uncollected(tmp_path)
    assert "No module named 'no'" in problem
