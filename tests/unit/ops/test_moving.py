"""A site moves over from django.db.backends.sqlite3, as docs/moving.md says."""

from __future__ import annotations

import contextlib
import re
import shutil
import sqlite3
from collections.abc import Callable
from pathlib import Path

import pytest
from django.db.utils import ConnectionHandler

from django_raftsqlite.backend.configuration import configure
from tests.support.pages import setups
from tests.support.sites import Site

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]

FILES = {
    "config.py": """
        import os
        ENGINE = os.environ["SITE_ENGINE"]
        NAME = "old.sqlite3" if ENGINE == "django.db.backends.sqlite3" else os.environ.get("SITE_NAME", "new.sqlite3")
        DATABASES = {"default": {"ENGINE": ENGINE, "NAME": NAME}}
        INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "django_raftsqlite", "books"]
        DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
        SECRET_KEY = "x"
    """,
    "books/__init__.py": "",
    "books/models.py": """
        from django.db import models
        from django.db.models.functions import Upper

        class Author(models.Model):
            name = models.CharField(max_length=50, db_collation="NOCASE")

        class Book(models.Model):
            author = models.ForeignKey(Author, models.CASCADE, related_name="books")
            title = models.CharField(max_length=50)
            pages = models.IntegerField()
            loud = models.GeneratedField(
                expression=Upper("title"), output_field=models.CharField(max_length=50), db_persist=True
            )
            data = models.JSONField(default=dict)

            class Meta:
                constraints = [models.CheckConstraint(condition=models.Q(pages__gt=0), name="pages")]
                indexes = [models.Index(Upper("title"), name="loudly")]
    """,
    "books/migrations/__init__.py": "",
    "books/migrations/0002_search.py": """
        from django.db import migrations

        class Migration(migrations.Migration):
            dependencies = [("books", "0001_initial")]
            operations = [
                migrations.RunSQL([
                    "CREATE VIRTUAL TABLE search USING fts5(title, content='books_book', content_rowid='id')",
                    "CREATE TRIGGER book_ai AFTER INSERT ON books_book BEGIN"
                    " INSERT INTO search(rowid, title) VALUES (new.id, new.title); END",
                ])
            ]
    """,
}

FILL = """
from books.models import Author, Book
from django.contrib.auth.models import User
User.objects.create_superuser("admin", "a@b.c", "secret")
author = Author.objects.create(name="Ursula")
for number in range(50):
    Book.objects.create(author=author, title=f"volume {number}", pages=number + 1, data={"n": [number]})
Book.objects.filter(title="volume 49").delete()
"""

LOOK = """
from books.models import Author, Book
from django.contrib.auth import authenticate
from django.db import IntegrityError, connection, transaction
assert authenticate(username="admin", password="secret")
assert Author.objects.get(name="URSULA").books.count() == 49
book = Book.objects.get(title="volume 7")
assert (book.loud, book.data, book.pages) == ("VOLUME 7", {"n": [7]}, 8)
with connection.cursor() as cursor:
    cursor.execute("SELECT rowid FROM search WHERE search MATCH 'volume AND 7'")
    assert cursor.fetchall() == [(book.id,)]
    cursor.execute("INSERT INTO search(search) VALUES ('integrity-check')")
    cursor.execute("PRAGMA foreign_key_check")
    assert cursor.fetchall() == []
for wrong in ({"author_id": 999, "pages": 1}, {"author_id": book.author_id, "pages": 0}):
    try:
        with transaction.atomic():
            Book.objects.create(title="wrong", **wrong)
    except IntegrityError:
        pass
    else:
        raise AssertionError(wrong)
# The counter of AUTOINCREMENT came along: the id of the deleted one is not given again.
new = Book.objects.create(author_id=book.author_id, title="brand new", pages=3)
assert (new.id, Book.objects.get(pk=new.pk).loud) == (51, "BRAND NEW")
with connection.cursor() as cursor:
    cursor.execute("SELECT rowid FROM search WHERE search MATCH 'brand'")
    assert cursor.fetchall() == [(new.id,)]
print("all there")
"""

Manage = Callable[..., str]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Manage]:
    """The folder of a site, and what runs its commands on one of the two backends."""
    tmp_path = tmp_path_factory.mktemp("site")
    files = {name: re.sub("(?m)^ {8}", "", text) for name, text in FILES.items()}
    project = Site(tmp_path, "config", files=files, path=[tmp_path, ROOT], environment={"DJANGO_COLORS": "nocolor"})

    def run(engine: str, *arguments: str, name: str = "new.sqlite3") -> str:
        done = project.run("-W", "error", "-m", "django", *arguments, SITE_ENGINE=engine, SITE_NAME=name)
        return done.with_stderr

    old = "django.db.backends.sqlite3"
    (tmp_path / "books" / "migrations" / "0002_search.py").rename(tmp_path / "search.txt")
    run(old, "makemigrations", "books")
    (tmp_path / "search.txt").rename(tmp_path / "books" / "migrations" / "0002_search.py")
    run(old, "migrate", "-v0")
    run(old, "shell", "-v0", "-c", FILL)
    return tmp_path, run


@pytest.mark.timeout(180)
@pytest.mark.parametrize("way", ["load", "name"])
def test_a_site_with_foreign_keys_full_text_search_and_generated_columns_moves_over(
    site: tuple[Path, Manage], way: str
) -> None:
    """By `raft load`, or with NAME pointing at the file; migrations are where they were, the old file is sound."""
    folder, manage = site
    name = "new.sqlite3"
    if way == "load":
        assert "holds the content of old.sqlite3" in manage("django_raftsqlite", "raft", "load", "old.sqlite3")
    else:
        name = "taken.sqlite3"
        shutil.copy(folder / "old.sqlite3", folder / name)
    assert "all there" in manage("django_raftsqlite", "shell", "-v0", "-c", LOOK, name=name)
    assert "No migrations to apply" in manage("django_raftsqlite", "migrate", name=name)
    assert "No changes detected" in manage("django_raftsqlite", "makemigrations", "--check", "--dry-run", name=name)
    if way == "load":
        with contextlib.closing(sqlite3.connect(folder / "old.sqlite3")) as connection:
            assert connection.execute("SELECT count(*) FROM books_book").fetchall() == [(49,)]
            tables = connection.execute("SELECT name FROM sqlite_schema WHERE name LIKE '%raftsqlite%'").fetchall()
            assert tables == []


def test_the_settings_for_a_site_from_postgresql_are_valid_whatever_it_had(tmp_path: Path) -> None:
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "HOST": "db", "ATOMIC_REQUESTS": True}
    database |= {"USER": "shop", "PASSWORD": "secret", "PORT": 5432, "OPTIONS": {"sslmode": "require"}}
    names = {
        "BASE_DIR": str(tmp_path),  # as before Django 3.1
        "DATABASES": {"default": database},
        "INSTALLED_APPS": ("theirs",),
        "MIDDLEWARE": (),
    }
    exec(setups("quickstart.md")[0], names)
    found = configure("default", ConnectionHandler(names["DATABASES"]).settings["default"])
    assert found.read_committed and found.reads.level == "current" and database["ATOMIC_REQUESTS"]
    assert names["INSTALLED_APPS"] == ["django_raftsqlite", "theirs"]


def test_the_settings_for_a_sqlite_site_keep_its_file_and_its_options(tmp_path: Path) -> None:
    options = {"transaction_mode": "IMMEDIATE", "timeout": 20, "init_command": "PRAGMA journal_mode=WAL"}
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": tmp_path / "shop.db", "OPTIONS": dict(options)}
    names = {"DATABASES": {"default": database}, "INSTALLED_APPS": (), "MIDDLEWARE": ()}
    exec(setups("quickstart.md")[1], names)
    assert (database["NAME"], database["OPTIONS"]) == (tmp_path / "shop.db", options)
    found = configure("default", ConnectionHandler(names["DATABASES"]).settings["default"])
    assert not found.read_committed and found.transaction_mode == "IMMEDIATE"
