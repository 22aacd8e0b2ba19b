"""A process reads under the lease in the shared page only while that page proves the node to be current."""

from math import inf

import pytest

from django_raftsqlite.core.common.clock import boottime
from django_raftsqlite.core.node.attach import lease_page
from django_raftsqlite.core.node.attach.lease_page import NAME, PageReader, PageWriter
from django_raftsqlite.core.node.threads import Applied

LONG = 1000.0


@pytest.fixture
def applied():
    return Applied(5)


@pytest.fixture
def writer(tmp_path, applied):
    made = PageWriter(tmp_path, 0o600, applied)
    assert made.open()
    made.publish(boottime() + LONG, 5)
    yield made
    made.close()


@pytest.fixture
def reader(tmp_path, writer):
    made = PageReader(tmp_path)
    made.trust(writer.key, 0.0)
    assert made.is_current()
    return made


def test_a_read_needs_the_index_to_be_applied_and_the_lease_to_last(writer, reader, applied):
    writer.publish(boottime() + LONG, 6)
    assert not reader.is_current()
    applied.advance(6)
    assert reader.is_current()
    writer.publish(boottime(), 6)
    assert not reader.is_current()


def test_a_page_means_nothing_until_its_host_has_named_the_key(tmp_path, writer):
    late = PageReader(tmp_path)
    assert not late.is_current()
    late.trust(writer.key + 1, 0.0)
    assert not late.is_current()


def test_after_a_lease_was_ended_a_process_asks_its_host_before_it_trusts_the_next(writer, reader):
    writer.publish(-inf, 0)
    writer.publish(boottime() + LONG, 5)
    assert not reader.is_current()
    reader.trust(writer.key, 0.0)
    assert reader.is_current()


def test_a_process_whose_clock_is_behind_the_hosts_counts_by_the_hosts(tmp_path, writer):
    behind = PageReader(tmp_path)
    behind.trust(writer.key, LONG)
    assert not behind.is_current()


def test_half_an_update_is_not_believed(writer, reader):
    for position in range(lease_page._CHECKED):
        writer._page[position] ^= 1
        assert not reader.is_current()
        writer._page[position] ^= 1
    assert reader.is_current()


def test_the_host_learns_once_that_a_process_has_read(writer, reader):
    assert [writer.was_used(), writer.was_used()] == [True, False]


def test_a_host_that_stops_ends_the_lease_and_leaves_no_file(tmp_path, writer, reader):
    writer.close()
    assert not reader.is_current() and not writer.open() and not list(tmp_path.iterdir())


def test_a_new_host_ends_the_lease_of_a_dead_one(tmp_path, reader):
    PageWriter(tmp_path, 0o600, Applied(0))
    assert not reader.is_current()


def test_a_new_host_outwaits_a_page_that_it_cannot_open_and_then_replaces_it(tmp_path, monkeypatch):
    slept = []
    monkeypatch.setattr(lease_page.time, "sleep", slept.append)
    (tmp_path / NAME).touch()
    writer = PageWriter(tmp_path, 0o600, Applied(0))
    assert slept == [0.2] and writer.open()
    writer.close()


def test_a_host_that_cannot_make_the_page_says_so_once(tmp_path, caplog):
    writer = PageWriter(tmp_path / "missing", 0o600, Applied(0))
    assert not writer.open() and not writer.open()
    assert caplog.text.count("must ask the leader") == 1


@pytest.mark.parametrize("end", ["another member", "a new host", "a stop", "a deleted file"])
def test_the_lease_of_the_only_member_needs_no_renewal_but_can_end(tmp_path, writer, reader, monkeypatch, end):
    writer.show_alone(True)
    writer.publish(-inf, 0)
    monkeypatch.setattr(lease_page, "boottime", lambda: boottime() + LONG)
    assert reader.is_current()
    if end == "another member":
        writer.show_alone(False)
    elif end == "a new host":
        PageWriter(tmp_path, 0o600, Applied(0))
    elif end == "a stop":
        writer.close()
    else:
        (tmp_path / NAME).unlink()
        monkeypatch.setattr(lease_page, "boottime", lambda: boottime() + LONG + 0.2)
    assert not reader.is_current()
