"""The cache holds nothing of a state that the site's database no longer has, except for sessions."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from .cache_client import Client
from .cluster import wait_until


@pytest.mark.parametrize("how", ["restored", "loaded over HTTP", "deleted"])
def test_the_cache_is_emptied_when_the_site_is_replaced(tmp_path: Path, how: str) -> None:
    databases = {
        alias: {"ENGINE": "django_raftsqlite", "NAME": str(tmp_path / alias)} for alias in ("default", "cache")
    }
    backups = tmp_path / "backups"
    backups.mkdir()
    with closing(Client({"DATABASES": databases})) as site:
        site(f"sql('CREATE TABLE price AS SELECT 1 AS cents'), raft('backup', {str(backups)!r})")
        _, cookies = site("visit('login')")
        assert site("sql('UPDATE price SET cents = 2'), price()") == ([], 2)
        if how == "restored":
            assert 'The cache "default" was emptied' in site(f"raft('restore', {str(backups)!r}, '--yes')")
        elif how == "loaded over HTTP":
            (backup,) = backups.glob("*.sqlite3")
            assert site(f"load({str(backup)!r}, {str(backups)!r})") == []
        if how != "deleted":
            assert site(f"price(), visit('who', {cookies!r})[0]") == (1, "ann")
            return
    databases["default"]["NAME"] = str(tmp_path / "another")
    with closing(Client({"DATABASES": databases})) as site:
        site("sql('CREATE TABLE price AS SELECT 1 AS cents')")
        wait_until("the old price is gone", lambda: site("price(), sql('SELECT 1')")[0] == 1)
        assert site(f"visit('who', {cookies!r})[0]") == "ann"
