"""The key of the backups: its file, its option, and the members' comparison."""

from __future__ import annotations

import errno
import io
import random
import re
import sys

import pytest
from django.core.exceptions import ImproperlyConfigured

from django_raftsqlite.backend.configuration import configure
from django_raftsqlite.core.common.encryption import KeyFile, UnusableKey, new_key
from django_raftsqlite.core.node.log.archive_keys import mark_key
from django_raftsqlite.core.node.log.archive_segments import encode_segment
from django_raftsqlite.ops.backups.catalogue import read_catalogue
from django_raftsqlite.ops.backups.missing_keys import find_locked, plain_segments
from django_raftsqlite.ops.backups.ownership import Owner
from django_raftsqlite.ops.backups.places import Folder
from django_raftsqlite.ops.backups.planner import UnreachableTarget
from django_raftsqlite.ops.verdict import _of_keys
from tests.support.backups import ArchivedLog
from tests.support.seeds import choose_seed

TEXT = new_key()
PUBLIC, SECRET = TEXT.split()[-2:]


@pytest.fixture
def key(tmp_path):
    (tmp_path / "key").write_text(TEXT)
    return KeyFile(tmp_path / "key")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_key_works_as_editors_save_it(key, encoding):
    key.path.write_bytes(f"\r\n# mine\r\n  {SECRET} \r\n".encode(encoding))
    assert key.public_keys() == [PUBLIC]


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le"])
def test_a_key_in_another_encoding_is_named(key, encoding):
    key.path.write_text(SECRET, encoding)
    with pytest.raises(UnusableKey, match=f"{key.path}.*Save it as UTF-8"):
        key.public_keys()


@pytest.mark.parametrize("text", ["", PUBLIC, SECRET[:-1], f"\xff{SECRET}"], ids=["empty", "public", "cut", "binary"])
def test_an_unusable_key_is_named_and_not_quoted(key, text):
    key.path.write_bytes(text.encode("latin-1"))
    with pytest.raises(UnusableKey, match=str(key.path)) as caught:
        key.encrypted(b"rows")
    assert SECRET[20:40] not in str(caught.value)


def test_without_pyrage_the_error_says_what_to_install(key, monkeypatch):
    monkeypatch.setitem(sys.modules, "pyrage", None)
    with pytest.raises(UnusableKey, match="pip install pyrage"):
        key.encrypted(b"rows")


@pytest.mark.parametrize("error", [OSError(errno.ENOSPC, "full"), KeyboardInterrupt()])
@pytest.mark.parametrize("size", [1, 200_000])
def test_a_failed_write_is_neither_dropped_nor_taken_for_damage(key, error, size):
    def write(_block):
        raise error

    for run, data in ((key.encrypt, bytes(size)), (key.decrypt, key.encrypted(bytes(size)))):
        with pytest.raises(type(error)):
            run(io.BytesIO(data).read, write)


@pytest.mark.parametrize("value", [None, "", True, SECRET], ids=["None", "empty", "True", "secret"])
def test_an_option_that_names_no_file_is_refused(value, tmp_path):
    options = {"archive": {"storage": "default", "key": value}}
    with pytest.raises(ImproperlyConfigured, match="age-keygen") as caught:
        configure("default", {"ENGINE": "django_raftsqlite", "NAME": tmp_path / "db", "OPTIONS": options})
    assert SECRET not in str(caught.value)


def test_the_status_names_each_member_that_cannot_read_what_another_writes():
    keys = {"a": ["new", "old"], "b": ["old", "new"], "c": ["old"], "d": [], "e": "no file"}
    assert [each.text[0] for each in _of_keys(keys)] == ["c", "d", "e"]
    assert not list(_of_keys({"a": [], "b": []}))


def locked(place, key, **options):
    found = find_locked(read_catalogue(place, place), place, key, Owner("default"), **options)
    return "\n".join(each.text for each in found)


def test_a_plain_segment_after_an_encrypted_one_is_read_with_a_warning(key, tmp_path, caplog):
    place, archive = Folder(tmp_path), bytes(16)
    for index in (1, 2, 3):
        name, data = encode_segment(archive, [(index, 1, b"")])
        place.write(name.path(archive), io.BytesIO(key.encrypted(data) if index == 2 else data), int)
    assert [entry[0] for entry in ArchivedLog(place, archive.hex(), key=key).entries(1)] == [1, 2, 3]
    assert [str(name) in each for each in caplog.messages if "not encrypted" in each] == [True]
    with pytest.raises(UnreachableTarget, match="is encrypted"):  # it must not pass for the archive's end
        list(ArchivedLog(place, archive.hex()).entries(1))


@pytest.mark.parametrize("marked", [True, False], ids=["marked", "as 0.9.0 wrote them"])
def test_exactly_the_segments_of_a_missing_key_are_named_without_reading_all(key, tmp_path, marked, monkeypatch):
    place, archive, chance = Folder(tmp_path / "kept"), bytes(16), random.Random(choose_seed())
    monkeypatch.setattr("django_raftsqlite.core.common.files.sync_descriptor", lambda *_, **__: None)
    old, lost, index = KeyFile(tmp_path, new_key()), [], 1
    for each in (old, key, old, key, old):
        count = chance.choice([1, 40] if marked else [30, 40])
        lost += [(str(index), str(index + count - 1))] * (each is old)
        for _ in range(count):
            name, data = encode_segment(archive, [(index, 1, b"")])
            if marked:
                mark_key(place, archive, index, each.public_keys()[0])
            place.write(name.path(archive), io.BytesIO(each.encrypted(data)), int)
            index += 1
    read, opened = [], place.open
    monkeypatch.setattr(place, "open", lambda name: read.append(name) or opened(name))
    found = locked(place, key, samples=10)
    assert re.findall(r"(\d+) to (\d+)", found) == lost
    assert found.count(old.public_keys()[0]) == 3 * marked
    assert len(read) < (12 if marked else 45)


def test_the_plain_segments_among_encrypted_ones_are_named(key, tmp_path):
    place, archive, other = Folder(tmp_path / "kept"), bytes(16), KeyFile(tmp_path, new_key())
    mark_key(place, archive, 1, key.public_keys()[0])
    for index, each in enumerate([key, None, None, other, None, key, key], 1):
        name, data = encode_segment(archive, [(index, 1, b"")])
        data = each.encrypted(data) if each else data
        place.write(name.path(archive), io.BytesIO(data[:3] if index == 7 else data), int)
    assert re.findall(r"(\d) to (\d)", "\n".join(plain_segments(read_catalogue(place, place), place))) == [
        ("2", "3"),
        ("5", "5"),
    ]


def test_each_of_two_missing_keys_is_named_with_its_own_segments(key, tmp_path):
    place, archive, lost = Folder(tmp_path / "kept"), bytes(16), [KeyFile(tmp_path, new_key()) for _ in range(2)]
    for index, each in enumerate(lost, 1):
        name, data = encode_segment(archive, [(index, 1, b"")])
        mark_key(place, archive, index, each.public_keys()[0])
        place.write(name.path(archive), io.BytesIO(each.encrypted(data)), int)
    found = re.findall(r"to (\d) .*? the key (age1\w+)", locked(place, key))
    assert found == [("1", *lost[0].public_keys()), ("2", *lost[1].public_keys())]
