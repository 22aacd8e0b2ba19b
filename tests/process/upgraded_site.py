"""A small Django project on three machines, each with a virtual environment into which pip installs a release."""

from __future__ import annotations

import json
import re
import subprocess
import sys
import sysconfig
import venv
from http.client import HTTPConnection, HTTPException
from importlib import metadata
from pathlib import Path
from typing import Any

from tests.support.deadlines import scaled
from tests.support.nodes import eventually
from tests.support.ports import free_ports
from tests.support.sites import Site

DEADLINE = 120.0
DEPENDENCIES = (
    "Django",
    "asgiref",
    "sqlparse",
    "apsw",
    "msgpack",
    "pgparse",
    "pysyncobj",
    "psycopg",
    "psycopg-binary",
    "typing_extensions",
)

PROJECT = {
    "manage.py": """
import os, sys
from django.core.management import execute_from_command_line
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
execute_from_command_line(sys.argv)
""",
    "settings.py": """
import json
from pathlib import Path
HERE = Path(__file__).parent
SECRET_KEY = "x" * 50
ALLOWED_HOSTS = ["127.0.0.1"]
DEBUG_PROPAGATE_EXCEPTIONS = True  # so that the log has the cause of a failed request
ROOT_URLCONF = "shop.urls"
INSTALLED_APPS = ["django_raftsqlite", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
OPTIONS = json.loads((HERE / "options.json").read_text())
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": HERE / "db.sqlite3", "OPTIONS": OPTIONS}}
if OPTIONS.pop("catalog", False):
    INSTALLED_APPS += ["django.contrib.postgres", "catalog"]
    ROOT_URLCONF = "catalog.urls"
""",
    "shop/__init__.py": "",
    "shop/sql.py": """
def register(connection):
    connection.create_function("shout", 1, str.upper, deterministic=True)

def register_others(connection):
    connection.create_function("shout", 1, str.lower, deterministic=True)
""",
    "shop/models.py": """
from django.db import models

class Order(models.Model):
    name = models.TextField()
    label = models.TextField()
""",
    "shop/migrations/__init__.py": "",
    "shop/migrations/0001_initial.py": """
from django.db import migrations, models

class Migration(migrations.Migration):
    operations = [migrations.CreateModel("Order", [
        ("id", models.BigAutoField(primary_key=True)), ("name", models.TextField()), ("label", models.TextField()),
    ])]
""",
    "shop/urls.py": """
from contextlib import nullcontext
from django.conf import settings
from django.db import transaction
from django.db.models import Func, Value
from django.db.models.functions import Lower, Reverse
from django.http import JsonResponse
from django.urls import path
from django_raftsqlite import node_status
from .models import Order

def order(request, machine, number):
    name = f"order {machine} {number}"
    # REVERSE() is one of the functions that Django registers.
    label = Func(Reverse(Value(name)), function="shout" if "functions" in settings.OPTIONS else "upper")
    with transaction.atomic() if number % 2 else nullcontext():
        made = Order.objects.create(name=name, label=label)
    # With "compatibility": "postgresql", this calls one of our SQL functions.
    Order.objects.filter(id=made.id).update(name=Lower("name"))
    return JsonResponse(name, safe=False)

def orders(request):
    return JsonResponse(list(Order.objects.order_by("id").values_list("id", "name", "label")), safe=False)

def status(request):
    return JsonResponse(node_status())

urlpatterns = [path("order/<int:machine>/<int:number>", order), path("orders", orders), path("status", status)]
""",
    "shop/job.py": """
import itertools, os, time
from pathlib import Path
from django.db import transaction
from .models import Order

numbers = itertools.count()

def save():
    name = f"job {os.getpid()} {next(numbers)}"
    Order.objects.create(name=name, label=name[::-1].upper())

with transaction.atomic():
    save()
    print("the job has begun", flush=True)
    while not Path("hurry").exists():
        save()
        time.sleep(0.5)
    for _ in range(1500):
        save()
print(f"the job has committed {next(numbers)} orders", flush=True)
""",
    "catalog/__init__.py": "",
    "catalog/models.py": """
from django.contrib.postgres.fields import ArrayField
from django.contrib.postgres.indexes import GinIndex
from django.contrib.postgres.search import SearchVector
from django.db import models
from django.db.models.functions import TruncDate, Upper

class Item(models.Model):
    name = models.TextField()
    tags = ArrayField(models.TextField())
    price = models.DecimalField(max_digits=8, decimal_places=2)
    added = models.DateTimeField(auto_now_add=True)

    class Meta:
        indexes = [
            models.Index(Upper("name"), name="by_name"),
            models.Index(TruncDate("added"), name="by_day"),
            models.Index(models.F("price") / 3, name="by_third"),
            GinIndex(fields=["tags"], name="by_tag"),
            GinIndex(SearchVector("name", config="simple"), name="by_word"),
        ]
""",
    "catalog/urls.py": """
from datetime import date
from decimal import Decimal
from django.contrib.postgres.search import SearchQuery, SearchVector
from django.db import transaction
from django.db.models import F
from django.http import JsonResponse
from django.urls import path
from shop import urls
from .models import Item

def searches(name):
    words = SearchQuery(name, config="simple", search_type="phrase")
    return {
        "by_name": Item.objects.filter(name__iexact=name.upper()),
        "by_tag": Item.objects.filter(tags__contains=[name]),
        "by_word": Item.objects.alias(words=SearchVector("name", config="simple")).filter(words=words),
    }

def order(request, machine, number):
    name = f"item m{machine} n{number}"
    with transaction.atomic():
        Item.objects.create(name=name, tags=[name, "new"], price="2.67")
        searches(name)["by_tag"].filter(name__regex="^item").update(price=F("price") * Decimal("1.5"))
    for rows in searches(name).values():
        assert [each.price for each in rows] == [Decimal("4.01")], "a wrong answer"
    return urls.order(request, machine, number)

def plans(request):
    queries = searches("item m0 n1") | {
        "by_day": Item.objects.filter(added__date=date(2020, 1, 1)),
        "by_third": Item.objects.alias(third=F("price") / 3).filter(third=1),
    }
    return JsonResponse({name: rows.explain() for name, rows in queries.items()})

urlpatterns = [path("order/<int:machine>/<int:number>", order), path("plans", plans), *urls.urlpatterns]
""",
}


def pip(*words: str | Path) -> None:
    subprocess.run([sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", *words], check=True)


def link_dependencies(folder: Path) -> None:
    """Link the tests' dependencies, but not this package, into an environment, so that no download is needed."""
    for distribution in map(metadata.distribution, DEPENDENCIES):
        packages = Path(str(distribution.locate_file("")))
        names = {file.parts[0] for file in distribution.files or ()} - {"..", "__pycache__"}
        # An old pip installs from source without a wheel. The files listed are then those of the source.
        names |= {path.name for path in packages.glob(f"{distribution.name}-*.egg-info")}
        for name in names:
            if (packages / name).exists():
                (folder / name).symlink_to(packages / name)


class Machine(Site):
    """A copy of the project with a virtual environment, which runs a web server and the node as a sidecar."""

    def __init__(self, folder: Path, wheel: Path, options: dict[str, Any]) -> None:
        self.address: str = options["node"]
        files = {**PROJECT, "options.json": json.dumps(options)}
        super().__init__(folder, python=folder / "venv/bin/python", files=files, path=(), deadline=DEADLINE)
        self.failures: list[str] = []  # the requests that got an error, or no answer from a running web server
        self._has_answered = self._is_stopped = False
        (self._port,) = free_ports(1)
        venv.create(folder / "venv", symlinks=True)
        self.packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(folder / "venv")}))
        link_dependencies(self.packages)
        self.install(wheel)

    def install(self, *words: str | Path) -> None:
        pip("--python", self.python, "install", "--no-index", "--no-compile", *words)

    def configure(self, options: dict[str, Any]) -> None:
        """Add options to the settings, for the processes that start from now on."""
        file = self.folder / "options.json"
        file.write_text(json.dumps(json.loads(file.read_text()) | options))

    def start_node(self) -> None:
        # A command or web server that started first would host the node instead of the sidecar.
        self.start("raft", "node").wait_for(re.escape(f"hosting {self.address} ("))

    def serve(self) -> None:
        self.start_node()
        self.start_web_server()

    def start_web_server(self) -> None:
        self._has_answered = self._is_stopped = False
        self.start("runserver", "--noreload", f"127.0.0.1:{self._port}")

    def stop(self) -> list[int]:
        self._is_stopped = True
        return super().stop()

    def start_job(self) -> None:
        """Begin a transaction that saves orders slowly, until :meth:`finish_job`."""
        (self.folder / "hurry").unlink(missing_ok=True)
        self.start("shell", "--command", "import shop.job").wait_for("the job has begun")

    def finish_job(self) -> int:
        """Let the job save many more orders as fast as it can. Return the number that it has committed."""
        (self.folder / "hurry").touch()
        return int(re.findall(r"the job has committed (\d+) orders", self.started[-1].finish())[-1])

    def served_status(self) -> dict[str, Any]:
        found: dict[str, Any] = eventually(lambda: self.ask("GET", "/status"), "it tells its status", DEADLINE)
        return found

    def ask(self, method: str, path: str) -> Any:
        """Return the web server's JSON response, or None if there was no response or an error."""
        connection = HTTPConnection("127.0.0.1", self._port, timeout=scaled(DEADLINE))
        was_up = self._has_answered and not self._is_stopped
        try:
            connection.request(method, path)
            response = connection.getresponse()
            self._has_answered = True
            self.failures += [path] * (response.status != 200)
            return json.load(response) if response.status == 200 else None
        except (OSError, HTTPException, ValueError):
            self.failures += [path] * (was_up and not self._is_stopped)
            return None
        finally:
            connection.close()

    def log(self) -> str:
        """Return the output of the machine's processes, without the lines for successful requests."""
        return "\n".join(line for line in super().log().splitlines() if '" 200 ' not in line)
