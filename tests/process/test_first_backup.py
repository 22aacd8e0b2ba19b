"""A site's very first backup is one from which the archive continues."""

import json
import subprocess
import sys

from .archiving_site import SITE


def test_a_backup_that_starts_the_node_waits_until_the_archive_has_begun(tmp_path):
    commands = [["raft", "backup", "--storage", "backups"]]
    site = SITE.replace('"interval": 0.2', '"interval": 600')
    subprocess.run([sys.executable, "-c", site, str(tmp_path), json.dumps(commands), "[]"], check=True, timeout=60)
    (manifest,) = (tmp_path / "storage").rglob("*.json")
    assert json.loads(manifest.read_text())["archive"]
