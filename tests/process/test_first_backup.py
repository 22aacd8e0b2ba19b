"""A site's very first backup is one from which the archive continues."""

import json

from tests.support.sites import Site

from .archiving_site import SITE


def test_a_backup_that_starts_the_node_waits_until_the_archive_has_begun(tmp_path):
    commands = [["raft", "backup", "--storage", "backups"]]
    program = SITE.replace('"interval": 0.2', '"interval": 600')
    Site(tmp_path).run("-c", program, str(tmp_path), json.dumps(commands), "[]")
    (manifest,) = (tmp_path / "storage").rglob("*.json")
    assert json.loads(manifest.read_text())["archive"]
