"""A job that outgrows the cache of a writer gets a larger one, within the limits of its container."""

from __future__ import annotations

import pytest

from django_raftsqlite.core.common import memory
from django_raftsqlite.core.sqlite.determinism.connections import WRITER_CACHE_KIB
from django_raftsqlite.core.sqlite.file.page_cache import WriterCache

from .busy_shop import paused, site

__all__ = ["site"]


@pytest.mark.slow
def test_scattered_rows_enlarge_the_caches_of_the_speculative_connection_and_apply_until_the_job_ends(
    site, monkeypatch
):
    site.rows("CREATE TABLE wide (id INTEGER PRIMARY KEY, n, body)")
    site.rows(f"INSERT INTO wide SELECT value, 0, zeroblob(2100) FROM json_each('{[*range(5000)]}')")
    enlarged, end = {}, WriterCache.end

    def recorded(cache):
        before, spilled = -cache._connection.pragma("cache_size"), end(cache)
        if before > WRITER_CACHE_KIB:
            enlarged[cache] = -cache._connection.pragma("cache_size")
        return spilled

    monkeypatch.setattr(WriterCache, "end", recorded)
    paused(site, "UPDATE wide SET n = 1 WHERE id < 500").commit()
    assert not enlarged
    paused(site, *(f"UPDATE wide SET n = 2 WHERE id / 500 = {n}" for n in range(10))).commit()
    assert [*enlarged.values()] == [WRITER_CACHE_KIB] * 2


@pytest.mark.parametrize(
    ("membership", "files"),
    [
        ("0::/", {"memory.max": "1000"}),
        ("0::/a.slice/b.service", {"a.slice/memory.high": "1000", "a.slice/b.service/memory.max": "max"}),
        ("5:cpu:/docker/a\n4:memory:/docker/a", {"memory/memory.limit_in_bytes": "1000"}),
    ],
    ids=["container", "systemd", "version 1"],
)
def test_the_limit_of_a_control_group_counts(tmp_path, monkeypatch, membership, files):
    monkeypatch.setattr(memory, "MEMBERSHIP", tmp_path / "cgroup")
    monkeypatch.setattr(memory, "GROUPS", tmp_path)
    assert memory.memory_limit() > 1000
    for name, text in {"cgroup": membership, **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert memory.memory_limit() == 1000
