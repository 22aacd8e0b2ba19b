"""What the usual tools need of the backend: ``dbshell``, and tracers."""

from __future__ import annotations

import io
import json
import subprocess
import sys
from textwrap import dedent

import pytest
from django.core.management import CommandError
from django.db.utils import ConnectionHandler

from django_raftsqlite import base
from django_raftsqlite.core.node.registry import close_node
from tests.support.projects import block
from tests.support.sites import Site


def register(connection):
    connection.create_function("twice", 1, lambda value: 2 * value, deterministic=True)
    connection.create_collation("backwards", lambda a, b: (a < b) - (a > b))


@pytest.fixture
def wrapper(tmp_path):
    options = {"functions": f"{__name__}.register"}
    settings = {"ENGINE": "django_raftsqlite", "NAME": tmp_path / "a b?.sqlite3", "OPTIONS": options}
    made = ConnectionHandler({"default": {}, "other": settings})["other"]
    yield made
    made.close()
    close_node(settings["NAME"])


@pytest.fixture
def shell(wrapper, capfd, monkeypatch):
    """Run dbshell with some arguments and input, and return its output. No node runs."""
    with wrapper.cursor() as cursor:
        cursor.execute("CREATE TABLE t (a TEXT, b AS (twice(a)), c AS (pg1_lower(a)))")
        cursor.execute("CREATE UNIQUE INDEX i ON t (pg1_lower(a) COLLATE backwards)")
        cursor.execute("INSERT INTO t VALUES ('É')")
    wrapper.close()
    close_node(wrapper.settings_dict["NAME"])

    def run(*arguments, typed=""):
        monkeypatch.setattr(sys, "stdin", io.StringIO(typed))
        wrapper.client.runshell(arguments)
        return capfd.readouterr().out

    return run


def test_dbshell_has_the_functions_and_collations_of_the_backend_and_the_project(shell):
    assert shell("-separator", ";", "SELECT * FROM t", "PRAGMA integrity_check") == "É;ÉÉ;é\nok\n"
    assert shell(typed="SELECT b FROM t;\n") == "ÉÉ\n"


@pytest.mark.parametrize("sql", ["DELETE FROM t", "VACUUM", "ATTACH '{}' AS again; DELETE FROM again.t"])
def test_dbshell_cannot_write(shell, wrapper, capfd, sql):
    with pytest.raises(subprocess.CalledProcessError):
        shell(sql.format(wrapper.settings_dict["NAME"]))
    assert "readonly" in capfd.readouterr().err
    assert shell("SELECT count(*) FROM t") == "1\n"


@pytest.mark.slow
def test_dbshell_still_reads_when_the_settings_are_wrong(shell, wrapper):
    wrapper.settings_dict["OPTIONS"]["functions"] = "no.such.module"
    assert shell("SELECT a FROM t") == "É\n"


def test_dbshell_creates_no_database(wrapper):
    with pytest.raises(CommandError, match=r"a b\?\.sqlite3 cannot be opened.*migrate"):
        wrapper.client.runshell([])
    assert not wrapper.settings_dict["NAME"].exists()


def test_an_open_connection_reads_its_settings_again_only_if_they_change(wrapper, monkeypatch):
    """Sentry asks for the parameters at each query."""
    calls, configure = [], base.configure
    monkeypatch.setattr(base, "configure", lambda *given: calls.append(given[0]) or configure(*given))
    wrapper.ensure_connection()
    wrapper.get_connection_params()
    assert calls.count(wrapper.alias) == 1  # the services' threads read the settings of other aliases
    wrapper.settings_dict["OPTIONS"]["timeout"] = 7
    assert wrapper.get_connection_params()["configuration"].node.timeout == 7
    wrapper.close()
    wrapper.get_connection_params()
    assert calls.count(wrapper.alias) == 3


SETTINGS = """
from opentelemetry import trace
from opentelemetry.instrumentation.sqlite3 import SQLite3Instrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

SPANS, provider = InMemorySpanExporter(), TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(SPANS))
trace.set_tracer_provider(provider)
SQLite3Instrumentor().instrument()
SECRET_KEY = "x"
INSTALLED_APPS = ["django_raftsqlite", "django.contrib.sessions"]
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3"}}
DATABASES["default"]["OPTIONS"] = {"compatibility": "postgresql"}
"""
TRACED = """
import json
from django.conf import settings
from django.contrib.sessions.models import Session
from django.core.management import call_command
from django.db import connection, transaction
from django.utils.timezone import now

call_command("migrate", verbosity=0)
call_command("check", fail_level="WARNING")
settings.SPANS.clear()
Session.objects.create(pk="a secret", expire_date=now())
with transaction.atomic():
    for session in Session.objects.iterator():
        session.save()
with connection.cursor() as cursor:
    assert list(cursor.execute("SELECT 1")) == [(1,)]
spans = settings.SPANS.get_finished_spans()
names = {span.context.span_id: span.name for span in spans}
print(json.dumps([(span.name, span.parent and names[span.parent.span_id], dict(span.attributes)) for span in spans]))
"""


@pytest.mark.slow
def test_the_lines_that_a_check_asks_for_make_opentelemetry_trace_each_query(tmp_path):
    (tmp_path / "base.py").write_text(SETTINGS)
    project = Site(tmp_path, "base")
    project.use("untraced")
    checked = "import django; django.setup(); from django.core import checks; print(*checks.run_checks())"
    error, hint = project.run("-c", checked).split("your settings:\n")
    recipe = hint.partition("\nIf the site")[0]
    assert "(raftsqlite.E063.opentelemetry-instrumentation-psycopg)" in error
    assert dedent(recipe).strip() == block("metrics.md", "trace_integration").strip()
    project.use("traced", dedent(recipe))
    printed = project.run("-c", f"import django; django.setup()\n{TRACED}").splitlines()[-1]
    spans = json.loads(printed)
    queries = [name for name, _, attributes in spans if "django_session" in str(attributes)]
    assert queries == ["INSERT", "SELECT", "UPDATE"]
    assert ["raftsqlite.commit", "INSERT"] in [span[:2] for span in spans]
    assert "a secret" not in printed
