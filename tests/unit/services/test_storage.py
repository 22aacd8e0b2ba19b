"""GroupStorage on one node: what it keeps when something goes wrong, its view, and `raft files`.

Django's and Wagtail's own tests run with `make third-party`, and real crashes in tests/process/test_uploads.py.
"""

import asyncio
import gzip
import io
import mimetypes
import os
import random
import time
import tracemalloc
import zlib
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest
from django.core.exceptions import ImproperlyConfigured, SuspiciousFileOperation, ValidationError
from django.core.files.base import ContentFile, File
from django.core.files.storage import FileSystemStorage, storages
from django.core.management import CommandError, call_command
from django.db import OperationalError, connections, transaction
from django.http import Http404
from django.middleware.gzip import GZipMiddleware
from django.test import AsyncClient, AsyncRequestFactory, Client, RequestFactory, override_settings
from django.test.utils import setup_test_environment, teardown_test_environment
from django.urls import path

from django_raftsqlite import Unavailable, reads
from django_raftsqlite.backend.configuration import TEST, configure
from django_raftsqlite.backend.gateway import Gateway, gateway
from django_raftsqlite.core import exceptions
from django_raftsqlite.core.node import exactly_once
from django_raftsqlite.core.node.registry import close_node, open_node
from django_raftsqlite.ops.validation import check_settings
from django_raftsqlite.storage import FileChanged, FileTooLarge, GroupStorage, NoRoom, respond, serve, validate_size
from django_raftsqlite.storage import database as databases
from django_raftsqlite.storage.history import History
from django_raftsqlite.storage.store import ABANDONED_AFTER_SECONDS, CHUNK
from tests.support.forks import in_child
from tests.support.nodes import eventually
from tests.support.shortages import without_threads

ALIAS = "uploads"
DATA = random.Random(1).randbytes(3 * CHUNK + 17)


@pytest.fixture(scope="module")
def node(tmp_path_factory, _test_database):
    name = tmp_path_factory.mktemp("uploads") / "files.sqlite3"
    settings = {**connections.settings["default"], "NAME": str(name), "OPTIONS": {}, TEST: True}
    connections.settings[ALIAS] = settings
    yield open_node(configure(ALIAS, settings).node)
    close_node(name)
    del connections.settings[ALIAS]
    del connections[ALIAS]


@pytest.fixture
def storage(node):
    options = {"database": ALIAS, "reserve_bytes": 0}
    with override_settings(
        STORAGES={"default": {"BACKEND": "django_raftsqlite.storage.GroupStorage", "OPTIONS": options}}
    ):
        storages["default"].store.database.next_sweep = float("inf")
        yield storages["default"]
        empty(storages["default"])


def empty(storage):
    """Remove all rows, as the restore of an earlier backup does."""
    storage.store._write([("DELETE FROM raftsqlite_files_chunks", ()), ("DELETE FROM raftsqlite_files", ())])


def rows(storage):
    """The numbers of files and chunks in the tables."""
    return tuple(len(storage.store._rows(f"SELECT id FROM raftsqlite_files{end}")) for end in ("", "_chunks"))


def content(storage, name):
    with storage.open(name) as file:
        return file.read()


class Stream(File):
    """Content of unknown size. ``midway`` is called when two chunks have been sent."""

    size = None

    def __init__(self, midway=lambda: None):
        super().__init__(None)
        self.midway = midway

    def chunks(self, chunk_size=None):
        yield DATA[: 2 * CHUNK + 1]
        self.midway()
        yield DATA[2 * CHUNK + 1 :]


def later(monkeypatch, seconds):
    now = time.time
    monkeypatch.setattr(time, "time", lambda: now() + seconds)


# ---- saving and reading


@pytest.mark.parametrize("size", [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 2 * CHUNK, len(DATA)])
def test_a_file_reads_and_seeks_like_its_bytes(storage, size):
    storage.save("a", ContentFile(DATA[:size]))
    model, chance = io.BytesIO(DATA[:size]), random.Random(size)
    with storage.open("a") as file:
        assert (file.size, storage.size("a"), file.read()) == (size, size, DATA[:size])
        for _ in range(20):
            place, count = chance.randint(0, size + 2), chance.randint(0, 2 * CHUNK)
            assert (file.seek(place), file.read(count), file.tell()) == (
                model.seek(place),
                model.read(count),
                model.tell(),
            )
    with file.open() as again:
        assert again.read() == DATA[:size]


def test_a_file_is_written_where_only_the_databases_folder_is_writable(storage, monkeypatch, tmp_path):
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "missing"))
    monkeypatch.setattr("django_raftsqlite.core.sqlite.free_space.temporary_folder", lambda: None)
    with storage.open("notes.txt", "w") as file:
        file.write("kept")
    assert storage.size("notes.txt") == 4


def test_the_first_use_of_a_node_can_be_to_write_a_file(node, tmp_path, monkeypatch):
    name = tmp_path / "new.sqlite3"
    monkeypatch.setitem(connections.settings, "new", {**connections.settings[ALIAS], "NAME": str(name)})
    try:
        with GroupStorage(database="new", reserve_bytes=0).open("a", "w") as file:
            file.write("a")
    finally:
        close_node(name)
        del connections["new"]


def test_a_file_that_is_open_for_writing_is_saved_when_it_is_closed(storage):
    with storage.open("notes.txt", "w") as file:
        file.write("grüß")
        assert not storage.exists("notes.txt")
    with storage.open("notes.txt", "ab") as file:
        file.write(b" dich")
    with storage.open("notes.txt", "r+b") as file:
        file.write(b"G")
    assert content(storage, "notes.txt").decode() == "Grüß dich"
    with pytest.raises(FileNotFoundError):
        storage.open("missing", "r+")
    assert not storage.exists("missing")


@pytest.mark.parametrize("exists", [True, False])
@pytest.mark.parametrize(
    "mode", ["r", "rt", "r+", "rb+", "w", "w+b", "a", "ab", "+a", "x", "xb+", "rw", "rbt", "bb", ""]
)
def test_each_mode_does_what_it_does_in_a_directory(storage, tmp_path, mode, exists):
    def use(where):
        if exists:
            where.save("a", ContentFile(b"old text"))
        try:
            with where.open("a", mode) as file:
                seen = [file.tell()]
                if {*mode} & {*"wax+"}:
                    file.seek(1 if exists and "w" not in mode else 0)
                    file.write(b"new" if "b" in mode else "new")
                if {*mode} & {*"r+"}:
                    seen += [file.seek(0), file.read()]
        except (OSError, ValueError) as error:
            seen = type(error)
        return seen, where.exists("a") and content(where, "a")

    assert use(storage) == use(FileSystemStorage(tmp_path))


@pytest.mark.slow
@pytest.mark.parametrize(
    "first", [None, b"start\n", DATA.hex().encode()[: CHUNK + 9] + b"\n"], ids=["new", "small", "large"]
)
def test_appends_that_overlap_lose_no_line(storage, first):
    def append(line):
        with storage.open("log", "a") as file:
            file.write(f"{line}\n")

    if first:
        storage.save("log", ContentFile(first))
    with storage.open("log", "a") as outer, ThreadPoolExecutor(3) as pool:
        outer.write("last\n")
        list(pool.map(append, range(9)))
    *lines, last = content(storage, "log").removeprefix(first or b"").split()
    assert (sorted(map(int, lines)), last) == ([*range(9)], b"last")
    assert storage.store._rows("SELECT 1 FROM raftsqlite_files WHERE state = 'uploading'") == []


def interfere(storage, how):
    """Replace or remove the file "a", and return what the name has afterwards."""
    storage.keep_deleted = 0
    storage.delete("a")
    if how == "swept":
        storage.store.sweep()
    return how == "replaced" and content(storage, storage.save("a", ContentFile(b"other")))


@pytest.mark.parametrize("how", ["replaced", "deleted", "swept"])
@pytest.mark.parametrize("mode", ["r+", "a+", "a"])
def test_closing_a_file_that_was_only_read_changes_nothing(storage, mode, how):
    storage.save("a", ContentFile(b"private"))
    with storage.open("a", mode) as file:
        file.read()
        expected = interfere(storage, how)
        index = gateway(ALIAS).applied_index()
    assert gateway(ALIAS).applied_index() == index
    assert (storage.exists("a") and content(storage, "a")) == expected


@pytest.mark.parametrize("how", ["replaced", "deleted", "swept"])
@pytest.mark.parametrize("mode", ["r+b", "ab"])
def test_an_update_of_a_file_that_has_changed_raises_and_undoes_nothing(storage, caplog, mode, how):
    storage.save("a", ContentFile(b"private"))
    file = storage.open("a", mode)
    os.ftruncate(file.fileno(), 3)
    expected = interfere(storage, how)
    with pytest.raises(FileChanged, match="'a' was not saved"):
        file.close()
    assert (file.closed, storage.exists("a") and content(storage, "a")) == (True, expected)
    assert "'a' may not be saved" in caplog.text


def test_an_append_does_not_bring_a_deleted_file_back_and_exclusive_creation_replaces_nothing(storage):
    storage.save("a", ContentFile(b"private"))
    with storage.open("a", "ab") as file:
        storage.delete("a")
        exclusive = storage.open("a", "xb")
        file.write(b"line")
    with pytest.raises(FileExistsError):
        exclusive.close()
    assert content(storage, "a") == b"line"


def test_open_uses_its_arguments_or_refuses_them(storage):
    file = storage.open(storage.save("a", ContentFile(b"\xef\xbb\xbfname\r\n\xff")))
    assert file.open("r", -1, "utf-8-sig", "replace", "").read() == "name\r\n\ufffd"
    with file.open("w", encoding="latin-1", newline="\r\n"):
        file.write("ä\n")
    for mode, wrong in [
        ("w", {"encoding": "none"}),
        ("wb", {"newline": ""}),
        ("wb", {"buffering": 0}),
        ("w", {"opener": id}),
    ]:
        with pytest.raises((LookupError, ValueError, TypeError), match=next(iter(wrong))):
            file.open(mode, **wrong)
    assert content(storage, "a") == b"\xe4\r\n"


def test_a_listing_skips_what_lies_in_subdirectories(storage, monkeypatch):
    for name in ("a.", *(f"a/{number}" for number in range(9)), "a0", "b/c", "c", "c "):
        storage.save(name, ContentFile(b""))
    database, read = storage.store.database, []
    select = database.rows
    monkeypatch.setattr(database, "rows", lambda *query: read.extend(found := select(*query)) or found)
    assert storage.store.children("", page=1) == (["a", "b"], ["a.", "a0", "c", "c "])
    assert len(read) == 6


def test_folders_are_the_beginnings_of_names(storage):
    for name in ("a/b/c", "a/b/d", "a/e", "a.txt", "a0", "A/f", "ü/%_"):
        storage.save(name, ContentFile(b""))
    assert storage.listdir("") == (["A", "a", "ü"], ["a.txt", "a0"])
    assert storage.listdir("./a/") == (["b"], ["e"])
    assert [storage.exists(name) for name in ("a/b", "a/b/", "a//e", "a/", "a/c", "%")] == [True] * 4 + [False] * 2
    assert [entry.name for entry in storage.store.below("a", page=2)] == ["a/b/c", "a/b/d", "a/e"]


@pytest.mark.parametrize("name", ["../a", "/a", "a/../../b", "a\0", "caf\udce9", "a" * 1025], ids=ascii)
def test_a_name_that_no_folder_could_hold_is_refused(storage, name):
    with pytest.raises(SuspiciousFileOperation):
        storage.save(name, ContentFile(b""))


def test_whoever_loses_a_name_takes_another_that_fits(storage):
    name = storage.save("picture-1.png", Stream(lambda: storage.save("picture-1.png", ContentFile(b"first"))), 14)
    assert len(name) == 14
    assert (content(storage, "picture-1.png"), content(storage, name)) == (b"first", DATA)


def test_a_rollback_leaves_the_file_and_the_upload_needs_no_write_lock_in_the_site(storage, database):
    from ledger.models import Event

    with transaction.atomic():
        Event.objects.create(text="holds the write lock")
        storage.save("a", ContentFile(DATA))
        transaction.set_rollback(True)
    assert content(storage, "a") == DATA


def test_no_write_of_an_upload_needs_the_write_lease(storage, monkeypatch):
    storage.save("first", ContentFile(b"creates the tables"))
    monkeypatch.setattr(
        gateway(ALIAS).batches, "_run_alone", lambda batch: batch.answers.set_exception(AssertionError())
    )
    GroupStorage(database=ALIAS, allow_overwrite=True, keep_deleted=0).save("first", ContentFile(DATA))
    assert storage.store.sweep() == (1, 18)


@pytest.mark.parametrize(("size", "writes"), [(2 * CHUNK, 1), (2 * CHUNK + 1, 2), (4 * CHUNK, 2), (5 * CHUNK, 3)])
def test_two_chunks_share_a_write_that_is_not_sent_in_parts(storage, monkeypatch, size, writes):
    storage.save("creates the tables", ContentFile(b""))
    pieces = []
    encode_pieces = exactly_once.encode_pieces

    def counting(*arguments, **options):
        encoded = encode_pieces(*arguments, **options)
        pieces.append(len(encoded.pieces))
        return encoded

    monkeypatch.setattr(exactly_once, "encode_pieces", counting)
    content = random.Random(size).randbytes(size)
    name = GroupStorage(database=ALIAS, allow_overwrite=True, reserve_bytes=0).save("n" * 1024, ContentFile(content))
    assert pieces == [1] * writes
    with storage.open(name) as file:
        assert file.read() == content


@pytest.mark.slow
def test_reading_holds_only_a_few_chunks_in_memory(storage):
    source = ContentFile(bytes(40 * CHUNK))
    storage.save("large", source)
    tracemalloc.start()
    try:
        response = serve(RequestFactory().get("/"), "large", public=[""])
        assert sum(map(len, response)) == source.size
        with storage.open("large") as file:
            assert sum(map(len, file.chunks())) == source.size
        assert tracemalloc.get_traced_memory()[1] < 8 * CHUNK
    finally:
        tracemalloc.stop()


@pytest.mark.slow
@pytest.mark.parametrize("make", [lambda: ContentFile(DATA), Stream], ids=["size known", "stream"])
def test_a_file_above_the_limit_leaves_nothing(storage, make):
    storage.max_bytes = len(DATA) - 1
    with pytest.raises(FileTooLarge, match=r"'a' was not saved.*max_bytes"):
        storage.save("a", make())
    assert rows(storage) == (0, 0)
    with pytest.raises(ValidationError, match="The limit is"):
        validate_size(ContentFile(DATA))
    storage.max_bytes += 1
    validate_size(ContentFile(DATA))
    assert storage.save("a", make()) == "a"


def test_a_stream_that_can_only_seek_forward_is_saved_whole(storage):
    reading, writing = os.pipe()
    with os.fdopen(writing, "wb") as sender:
        sender.write(gzip.compress(b"a download"))
    with os.fdopen(reading, "rb") as download:
        storage.save("a", gzip.GzipFile(fileobj=download))
    assert storage.open("a").read() == b"a download"


def test_content_that_cannot_be_read_leaves_nothing(storage):
    with pytest.raises(ZeroDivisionError):
        storage.save("a", Stream(lambda: 1 / 0))
    assert rows(storage) == (0, 0)


@pytest.fixture
def other_member(storage, monkeypatch):
    """What a second member reports of its disk. The database has no free pages."""
    storage.store._write([("VACUUM", ())])
    space = {"database": 0}
    monkeypatch.setattr(databases, "REPORT_SECONDS", 0)
    monkeypatch.setattr(storage.store.database, "_reports", (0, {}))
    members = [
        {"address": "a:1", "reachable": True, "space": {"free": 2**40, "database": 0}},
        {"address": "b:1", "reachable": True, "space": space},
        {"address": "gone:1", "reachable": False, "space": {"free": 0, "database": 0}},
    ]
    monkeypatch.setattr(Gateway, "status", lambda _: {"members": members})
    storage.reserve_bytes = 2**20
    return space


def test_every_reachable_member_must_keep_its_reserve_after_four_times_the_file(storage, other_member, monkeypatch):
    other_member["free"] = 2**20 + 4 * len(DATA) - 1
    index = gateway(ALIAS).applied_index()
    with pytest.raises(NoRoom, match="member b:1"):
        storage.save("a", ContentFile(DATA))
    assert gateway(ALIAS).applied_index() == index
    other_member["free"] += 1
    storage.save("a", ContentFile(DATA))
    other_member["pending"] = len(DATA)  # the member has not measured its disk since
    with pytest.raises(NoRoom):
        storage.save("b", ContentFile(DATA))
    other_member["pending"] = 0
    storage.delete("a")
    later(monkeypatch, storage.keep_deleted + 1)
    storage.store.sweep()
    other_member["free"] = 2**19
    assert storage.save("in the pages of the first", ContentFile(DATA[:-CHUNK]))


def test_uploads_since_the_last_look_at_the_reports_count(storage, other_member, monkeypatch):
    monkeypatch.setattr(databases, "REPORT_SECONDS", 3600)
    other_member["free"] = 2**20 + 6 * len(DATA)
    storage.save("a", ContentFile(DATA))
    with pytest.raises(NoRoom):
        storage.save("b", ContentFile(DATA))


def test_an_upload_stops_when_a_disk_fills_meanwhile(storage, other_member):
    with pytest.raises(NoRoom):
        storage.save("a", Stream(lambda: other_member.update(free=0)))
    assert rows(storage) == (0, 0)


@pytest.mark.parametrize("committed", [True, False])
def test_an_unknown_outcome_gives_the_one_file_or_none(storage, monkeypatch, committed):
    storage.save("first", ContentFile(b""))
    sender = gateway(ALIAS).batches
    execute = sender.execute

    def unanswered(statements):
        monkeypatch.setattr(sender, "execute", execute)
        if committed:
            execute(statements)
        raise exceptions.CommitOutcomeUnknown("no answer")

    stream = ContentFile(b"small")
    monkeypatch.setattr(sender, "execute", unanswered)
    if committed:
        assert storage.save("a", stream) == "a"
    else:
        with pytest.raises(OperationalError, match="no answer"):
            storage.save("a", stream)
    assert storage.listdir("") == ([], ["a", "first"] if committed else ["first"])


@pytest.mark.parametrize("taken_by", ["sweep", "restore"])
def test_an_upload_that_lost_chunks_gets_no_name_and_replaces_nothing(storage, monkeypatch, taken_by):
    def take():
        later(monkeypatch, ABANDONED_AFTER_SECONDS + 1)
        assert storage.store.sweep() == (1, 2 * CHUNK) if taken_by == "sweep" else empty(storage) is None
        storage.save("a", ContentFile(b"other"))

    storage.allow_overwrite = True
    with pytest.raises(OperationalError, match="removed its first chunks"):
        storage.save("a", Stream(take))
    assert content(storage, "a") == b"other"
    later(monkeypatch, ABANDONED_AFTER_SECONDS + 1)
    storage.store.sweep()
    assert rows(storage) == (1, 1)


# ---- deleting


def test_a_deleted_file_can_be_read_to_its_end_and_brought_back_until_it_expires(storage, monkeypatch):
    since = datetime.now(UTC).isoformat()
    for name in ("back", "taken"):
        storage.save(name, ContentFile(DATA))
    with storage.open("back") as file:
        storage.delete("back")
        storage.delete("taken")
        assert (storage.exists("back"), storage.store.sweep(), file.read()) == (False, (0, 0), DATA)
    storage.save("taken", ContentFile(b"new"))
    with pytest.raises(CommandError, match="1 skipped"):
        command("undelete", "--since", since)
    later(monkeypatch, storage.keep_deleted + 1)
    assert command("sweep").startswith("1 removed")
    assert (content(storage, "back"), content(storage, "taken"), rows(storage)) == (DATA, b"new", (2, 5))


@pytest.mark.slow
def test_expired_files_go_without_a_command_and_a_few_chunks_at_a_time(storage, monkeypatch):
    storage.keep_deleted = 0
    storage.delete(storage.save("a", ContentFile(bytes(20 * CHUNK))))
    database, left = storage.store.database, [20]
    write = database.write
    monkeypatch.setattr(database, "write", lambda batch: (write(batch), left.append(rows(storage)[1]))[0])
    database.next_sweep = 0
    storage.exists("anything")
    eventually(lambda: left[-1] == 0, "the chunks are gone")
    assert (left, rows(storage)) == ([20, 20, 12, 4, 0], (0, 0))


def test_files_are_found_although_there_is_no_thread_for_the_sweep(storage):
    storage.keep_deleted = 0
    storage.delete(storage.save("a", ContentFile(b"a")))
    storage.save("b", ContentFile(b"b"))
    storage.store.database.next_sweep = 0
    with without_threads():
        assert storage.exists("b")


# ---- settings


@pytest.mark.parametrize("options", [{"max_bytes": "5M"}, {"keep_deleted": -1}, {"database": "default"}], ids=str)
def test_a_wrong_option_is_named(options):
    with pytest.raises(ImproperlyConfigured, match=next(iter(options))):
        GroupStorage(**options)


def test_a_missing_database_is_explained():
    with pytest.raises(ImproperlyConfigured, match=r'Add DATABASES\["nowhere"\]'):
        GroupStorage(database="nowhere").exists("a")


def test_the_checks_report_wrong_options_and_too_many_files(storage, monkeypatch):
    def found():
        return [message.id for message in check_settings() if "STORAGES" in message.msg]

    assert found() == []
    monkeypatch.setattr("django_raftsqlite.ops.checks.site.LARGE", 0)
    assert found() == ["raftsqlite.W030"]
    for options in ({"database": "nowhere"}, {"location": "/srv/media"}):
        wrong = {"BACKEND": "django_raftsqlite.storage.GroupStorage", "OPTIONS": options}
        with override_settings(STORAGES={"default": wrong}):
            assert found() == ["raftsqlite.E020"]


def test_a_test_that_does_not_list_the_database_never_reaches_the_real_files(storage, monkeypatch):
    storage.save("real", ContentFile(b""))
    monkeypatch.delitem(connections.settings[ALIAS], TEST)
    setup_test_environment()
    try:
        assert not storage.exists("real")
        name = storage.save("a", Stream(lambda: storage.save("a", ContentFile(b""))))
        assert serve(RequestFactory().get("/"), name, public=[""]).getvalue() == DATA
    finally:
        teardown_test_environment()
        monkeypatch.undo()
    assert storage.listdir("") == ([], ["real"])


@pytest.mark.slow
def test_a_child_that_is_forked_while_a_database_is_being_opened_opens_its_own(storage):
    parents = storage.store.database

    def check():
        assert storage.store.database is not parents
        storage.save("child", ContentFile(b"x"))

    with databases._databases._mutex:
        in_child(check)
    assert storage.store.database is parents
    assert storage.listdir("") == ([], ["child"])


# ---- the view


def get(name="open/a.mp4", method="get", **headers):
    request = getattr(RequestFactory(), method)("/", headers={key.replace("_", "-"): v for key, v in headers.items()})
    return serve(request, name, public=["open"])


@pytest.fixture
def video(storage):
    storage.save("open/a.mp4", ContentFile(DATA))


@pytest.mark.parametrize(
    "name", ["secret/a", "open-not/a", "open/../secret/a", "/secret/a", "open/b", "open/\0", "open/"]
)
def test_only_files_in_public_folders_are_served(storage, name):
    for each in ("secret/a", "open-not/a", "open/a"):
        storage.save(each, ContentFile(b"x"))
    with pytest.raises(Http404):
        get(name)


def test_a_private_response_is_never_shared_and_its_name_stays_text(storage):
    name = storage.save('secret/"ä"\r\n.pdf', ContentFile(b"x"))
    response = respond(RequestFactory().get("/"), name, as_attachment=True)
    assert (response.getvalue(), response["Cache-Control"]) == (b"x", "private, no-cache")
    assert response["Content-Disposition"] == "attachment; filename*=utf-8''%22%C3%A4%22%0D%0A.pdf"


@pytest.mark.parametrize(
    ("name", "kind"),
    [("a.svg", "image/svg+xml"), ("#1?.HTML", "text/html"), ("a.txt.gz", "application/octet-stream")],
)
def test_every_file_is_sandboxed(storage, name, kind):
    response = get(storage.save(f"open/{name}", ContentFile(b"<script>")))
    headers = [response[key] for key in ("Content-Type", "Content-Security-Policy", "X-Content-Type-Options")]
    assert headers == [kind, "sandbox", "nosniff"]


def test_an_empty_field_is_not_found_and_any_stored_name_can_be_sent(storage):
    request = RequestFactory().get("/")
    storage.save("None", ContentFile(b""))
    with pytest.raises(Http404):
        respond(request, None)
    response = respond(request, storage.save("a\n", ContentFile(b"x")))
    assert response["Content-Disposition"] == 'inline; filename="a"'
    assert respond(request, "None", filename="scan.png")["Content-Type"] == "image/png"


def test_common_types_need_no_table_of_the_system(storage, monkeypatch):
    with monkeypatch.context() as slim:
        slim.setattr(mimetypes, "_db", mimetypes.MimeTypes())
        kinds = [
            get(storage.save(f"open/a.{end}", ContentFile(b"")))["Content-Type"] for end in ("WEBP", "m4a", "odt")
        ]
    assert kinds == ["image/webp", "audio/mp4", "application/vnd.oasis.opendocument.text"]


def test_a_pdf_is_not_sandboxed_and_is_never_taken_for_a_page(storage):
    response = get(storage.save("open/a.pdf", ContentFile(b"<script>")))
    assert (response["Content-Type"], response["X-Content-Type-Options"]) == ("application/pdf", "nosniff")
    assert response["Content-Security-Policy"] == "default-src 'none'; style-src 'unsafe-inline'"


def test_a_video_keeps_its_origin_so_that_a_link_to_it_plays(video):
    responses = get(), get(range="bytes=1-2"), get(if_none_match="*")
    assert {response["Content-Security-Policy"] for response in responses} == {"sandbox allow-same-origin"}


@pytest.mark.parametrize(
    ("asked", "status", "part"),
    [
        ("bytes=0-0", 206, slice(0, 1)),
        (f"bytes={CHUNK - 1}-{2 * CHUNK}", 206, slice(CHUNK - 1, 2 * CHUNK + 1)),
        ("bytes=5-", 206, slice(5, None)),
        ("bytes=-20", 206, slice(-20, None)),
        ("bytes=-99999999", 206, slice(None)),
        ("bytes=7-99999999", 206, slice(7, None)),
        (f"bytes={len(DATA)}-", 416, slice(0)),
        ("bytes=-0", 416, slice(0)),
        *((wrong, 200, slice(None)) for wrong in ("bytes=5-4", "bytes=0-1,5-6", "bytes=-", "lines=1-2", "")),
    ],
)
def test_a_range_gets_its_bytes(video, asked, status, part):
    response = get(range=asked)
    assert (response.status_code, response.getvalue()) == (status, DATA[part])
    if status == 206:
        start, end, _ = part.indices(len(DATA))
        assert response["Content-Range"] == f"bytes {start}-{end - 1}/{len(DATA)}"
        assert response["Content-Length"] == str(end - start)


def test_validators_and_head_save_the_transfer(video):
    head = get(method="head")
    assert (head.getvalue(), head["Content-Length"]) == (b"", str(len(DATA)))
    unchanged = get(if_none_match=head["ETag"])
    assert (unchanged.status_code, unchanged["Cache-Control"]) == (304, "public, max-age=0")
    assert get(if_modified_since=head["Last-Modified"]).status_code == 304
    assert get(range="bytes=1-2", if_range=head["ETag"]).status_code == 206
    assert get(range="bytes=1-2", if_range='"other"').status_code == 200
    assert (get(if_match='"other"').status_code, get(method="post").status_code) == (412, 405)


def test_a_range_is_not_compressed(video):
    request = RequestFactory().get("/", headers={"accept-encoding": "gzip"})
    assert GZipMiddleware(lambda _: get(range="bytes=1-"))(request).getvalue() == DATA[1:]


urlpatterns = [path("<path:name>", serve, {"public": ["open"]})]
MIDDLEWARE = [
    "django.middleware.cache.UpdateCacheMiddleware",
    "django.middleware.security.SecurityMiddleware",
    "django.middleware.gzip.GZipMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.http.ConditionalGetMiddleware",
    "django.middleware.locale.LocaleMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
    "django.middleware.cache.FetchFromCacheMiddleware",
]


@pytest.mark.parametrize("asgi", [False, True])
@pytest.mark.parametrize("size", [CHUNK, CHUNK + 1])
def test_a_file_arrives_whole_behind_djangos_middleware(storage, size, asgi):
    async def asynchronous(*arguments, **options):
        response = await AsyncClient().get(*arguments, **options)
        return response, b"".join([piece async for piece in response]) if response.streaming else response.content

    def download(*arguments, **options):
        if asgi:
            return asyncio.run(asynchronous(*arguments, **options))
        response = Client().get(*arguments, **options)
        return response, response.getvalue()

    text = DATA.hex().encode()[:size]
    name = storage.save(f"open/{size}-{asgi}.txt", ContentFile(text))
    caches = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
    with override_settings(ROOT_URLCONF=__name__, MIDDLEWARE=MIDDLEWARE, CACHES=caches, ALLOWED_HOSTS=["*"]):
        for _ in ("first", "cached"):
            response, body = download(f"/{name}", headers={"accept-encoding": "gzip"})
            if response["Content-Encoding"] == "gzip":
                body = zlib.decompressobj(31).decompress(body)  # a browser reads one member
            assert (response["Content-Type"], body == text) == ("text/plain", True)


def test_under_asgi_the_file_is_sent_chunk_by_chunk(video):
    response = serve(AsyncRequestFactory().get("/"), "open/a.mp4", public=["open/"])

    async def pieces():
        return [piece async for piece in response]

    assert response.is_async
    assert asyncio.run(pieces()) == [DATA[start : start + CHUNK] for start in range(0, len(DATA), CHUNK)]


def test_without_a_leader_files_are_served_only_at_a_weaker_level_and_none_is_called_missing(video, monkeypatch):
    def no_leader(*_, **__):
        raise exceptions.Unavailable("no leader is known", "no leader")

    monkeypatch.setattr(Gateway, "read_barrier", no_leader)
    monkeypatch.setattr(Gateway, "await_current", no_leader)
    assert (get().status_code, get("open/new").status_code) == (503, 503)
    storage = storages["default"]
    for read in (storage.open, storage.exists, storage.size, storage.listdir, storage.get_modified_time):
        with pytest.raises(Unavailable):
            read("open/a.mp4")
    with reads("local"):
        assert (get().status_code, get("open/new").status_code) == (200, 503)


# ---- import and export

NAMES = [
    "Größe 1 (Kopie).JPG",
    "größe.jpg",
    "写真/猫 🐈.png",
    " a /b .c ",
    "50%#?&'\".txt",
    "back\\slash",
    "-rf",
    "a\nb",
    ".x",
]


def command(*arguments):
    out = io.StringIO()
    call_command("raft", "files", *map(str, arguments), stdout=out, stderr=out)
    return out.getvalue()


def tree(folder):
    return {
        str(p.relative_to(folder)): (p.read_bytes(), int(p.stat().st_mtime)) for p in folder.rglob("*") if p.is_file()
    }


@pytest.fixture
def media(tmp_path):
    for number, name in enumerate(NAMES):
        path = tmp_path / "media" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(DATA[: number * 40_000])
        os.utime(path, (1e9, 1e9 + number))
    return tmp_path / "media"


def test_import_and_export_keep_names_contents_and_times(storage, media, tmp_path):
    assert "9 copied, 0 already there" in command("import", media)
    assert [content(storage, name) for name in NAMES] == [(media / name).read_bytes() for name in NAMES]
    assert "9 copied" in command("export", tmp_path / "out")
    assert tree(tmp_path / "out") == tree(media)
    assert "0 copied, 9 already there" in command("export", tmp_path / "out")


def test_a_restore_undoes_a_later_import_of_an_earlier_file(storage, tmp_path):
    storage.store.save("a", [b"right"], size=5, rename=None, modified=1.0)
    (tmp_path / "a").write_text("wrong")
    os.utime(tmp_path / "a", (2, 2))
    moment = time.time()
    command("import", str(tmp_path), "--overwrite")
    for _ in range(2):
        History(storage.store, moment).restore(["a"])
        assert content(storage, "a") == b"right"


def test_a_restore_brings_back_a_file_that_was_imported_with_a_future_time(storage, tmp_path):
    (tmp_path / "a").write_bytes(b"right")
    os.utime(tmp_path / "a", (time.time() + 86400,) * 2)
    command("import", str(tmp_path))
    moment = time.time()
    storage.delete("a")
    assert History(storage.store, moment).restore(["a"]).revived == ["a"]


def test_an_interrupted_import_continues(storage, media, monkeypatch):
    database = storage.store.database
    write = database.write

    def until_four(batch):
        if rows(storage)[0] == 4:
            raise OperationalError("no leader")
        return write(batch)

    with monkeypatch.context() as patch, pytest.raises(CommandError, match="again to continue"):
        patch.setattr(database, "write", until_four)
        command("import", media)
    command("import", media)
    assert sorted(entry.name for entry in storage.store.below("")) == sorted(NAMES)
    assert "0 copied, 9 already there" in command("import", media)


@pytest.mark.parametrize("action", ["import", "export"])
def test_a_different_file_is_replaced_only_on_request(storage, tmp_path, action):
    storage.save("a", ContentFile(b"group"))
    (tmp_path / "a").write_bytes(b"local")
    with pytest.raises(CommandError, match="1 skipped"):
        command(action, tmp_path)
    assert (content(storage, "a"), (tmp_path / "a").read_bytes()) == (b"group", b"local")
    command(action, tmp_path, "--overwrite")
    assert content(storage, "a") == (tmp_path / "a").read_bytes() == (b"local" if action == "import" else b"group")


def test_an_import_names_what_it_skips_and_copies_the_rest(storage, tmp_path):
    storage.max_bytes = 5
    (tmp_path / "large").write_bytes(b"123456")
    (tmp_path / "loop").symlink_to(tmp_path)
    (tmp_path / "broken").symlink_to("nowhere")
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "ze\u0301ro").write_bytes(b"fits")
    errors = io.StringIO()
    with pytest.raises(CommandError, match="4 skipped"):
        call_command("raft", "files", "import", str(tmp_path), stdout=io.StringIO(), stderr=errors)
    assert all(word in errors.getvalue() for word in ("'large'", "'loop'", "'broken'", "'pipe'", "--nfc"))
    assert storage.listdir("") == ([], ["ze\u0301ro"])


def test_an_export_writes_nothing_outside_of_its_folder_and_nothing_damaged(storage, tmp_path):
    out = tmp_path / "out"
    out.mkdir()
    (out / "link").symlink_to(tmp_path)
    for name in ("link/a", "edited", "damaged", "good"):
        storage.save(name, ContentFile(name.encode()))
    storage.store._write([("UPDATE raftsqlite_files SET name = '../b' WHERE name = 'edited'", ())])
    storage.store._write([("UPDATE raftsqlite_files_chunks SET data = ? WHERE data = ?", (b"dameged", b"damaged"))])
    with pytest.raises(CommandError, match="3 skipped"):
        command("export", out, "--overwrite")
    assert ({*tmp_path.iterdir()}, {*out.iterdir()}) == ({out}, {out / "good", out / "link"})
