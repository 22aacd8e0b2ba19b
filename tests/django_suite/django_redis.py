"""``python -m tests.django_suite.django_redis``: run django-redis's own tests of the common API on GroupCache."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from .environment import Environment, Missing, find_interpreter, own_dependencies

VERSION = "7.0.0"

LEFT_OUT = {
    "hashes and sets": "test_h test_sadd test_scard test_sdiff sinter interstore ismember smove spop srandmember "
    "test_srem sscan sunion",
    "the client objects of django-redis": "test_close primary_replica empty_pipeline custom_count scan_count",
    "incr_version() gives the default timeout, as in Django": "test_ttl_incr_version_no_timeout",
}
"""Substrings of the names of the tests to leave out, separated by spaces. Each key gives the topic or reason."""

CONFTEST = """
import django, pytest
from django.conf import settings

settings.configure(
    SECRET_KEY="only for this",
    USE_TZ=False,
    DATABASES={alias: {"ENGINE": "django_raftsqlite", "NAME": f"{alias}.sqlite3"} for alias in ("default", "cache")},
    CACHES={"default": {"BACKEND": "django_raftsqlite.cache.GroupCache"}},
    SESSION_ENGINE="django.contrib.sessions.backends.cache",
)
django.setup()

def pytest_collection_modifyitems(items):
    for item in items:
        if item.name in ("test_incr", "test_incr_no_timeout", "test_incr_ignore_check"):
            item.add_marker(pytest.mark.xfail(raises=OverflowError, strict=True, reason="counters have 64 bits"))

@pytest.fixture(name="settings")
def changed_settings():
    from settings_wrapper import SettingsWrapper

    wrapper = SettingsWrapper()
    yield wrapper
    wrapper.finalize()

@pytest.fixture
def cache():
    from django.core.cache import cache
    from django_raftsqlite.cache import GroupCache
    from types import SimpleNamespace

    GroupCache.client = SimpleNamespace(_serializer=None)  # the tests look at it to skip some of its variants
    yield cache
    cache.clear()
"""


def run(python: Path, source: Path) -> int:
    """Run the tests of the source distribution with our settings, and return pytest's exit status."""
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "conftest.py").write_text(CONFTEST)
        for name in ("test_backend.py", "test_session.py", "settings_wrapper.py"):
            shutil.copy(source / "tests" / name, folder)
        wanted = " and ".join(f"not {name}" for names in LEFT_OUT.values() for name in names.split())
        wanted = f"test_session.py or ({wanted})"
        command = [str(python), "-m", "pytest", "-q", "--tb=short", "-k", wanted]
        return subprocess.run(command, cwd=folder, check=False).returncode


def main() -> int:
    try:
        environment = Environment(find_interpreter(None, "5.2"), "django-redis")
        environment.make()
        source = environment.sdist("django-redis", VERSION, name="django_redis")
        environment.install(["Django==5.2.*", *own_dependencies(), f"django-redis=={VERSION}", "pytest"])
        environment.install_package()
    except Missing as error:
        sys.exit(str(error))
    return run(environment.python, source)


if __name__ == "__main__":
    sys.exit(main())
