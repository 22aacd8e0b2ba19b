"""`ensure_connection()` and `is_usable()` say whether a query works. Django's own use of them waits for nobody."""

import json
import os
import signal

from tests.support.ports import free_ports
from tests.support.sites import Site

from .cluster import SECRET

SETTINGS = """
import os

NODE = os.environ["NODE"]
SECRET_KEY, INSTALLED_APPS = "x" * 50, ["django_raftsqlite"]
OPTIONS = {{"node": NODE, "peers": {peers!r}, "secret": {secret!r}, "host": False}}
OPTIONS["timeout"] = float(os.environ["WAIT"])
DATABASES = {{"default": {{"ENGINE": "django_raftsqlite", "NAME": f"db{{NODE[-5:]}}.sqlite3", "OPTIONS": OPTIONS}}}}
DATABASES["default"] |= {{"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}}
"""
PROBE = """
import json
from django.db import close_old_connections, connection, transaction
from django_raftsqlite import Unavailable, reads

def works(step):
    try:
        step()
    except Unavailable:
        return False
    return True

def probe():
    return [works(connection.ensure_connection), connection.is_usable()]

found = {"query": works(lambda: connection.cursor().execute("SELECT 1")), "probe": probe()}
driver = connection.connection
close_old_connections()
connection.cursor().close()
found["stays open"] = connection.connection is driver
with transaction.atomic():
    found["in a transaction"] = probe()
    assert not driver.has_read
with reads("local"):
    found["local"] = probe()
print(json.dumps(found))
"""
UNTIL_UNAVAILABLE = """
import time
from django.db import connection

connection.cursor().close()
while connection.is_usable():  # until the read lease has ended
    time.sleep(0.05)
"""


def test_the_database_is_there_only_while_a_query_works(tmp_path):
    peers = [f"127.0.0.1:{port}" for port in free_ports(2)]
    with Site(tmp_path, files={"settings.py": SETTINGS.format(peers=peers, secret=SECRET)}, deadline=120) as site:

        def found(wait):
            return json.loads(site.shell(PROBE, NODE=peers[0], WAIT=wait).splitlines()[-1])

        def expected(works):
            probes = {"probe": [works] * 2, "in a transaction": [works] * 2, "local": [True] * 2}
            return {"query": works, "stays open": True, **probes}

        _, second = (site.start("raft", "node", NODE=peer, WAIT="30") for peer in peers)
        site.manage("raft", "status", "--wait", "60", NODE=peers[0], WAIT="30")
        assert found("30") == expected(True)
        os.kill(second.pid, signal.SIGKILL)
        site.shell(UNTIL_UNAVAILABLE, NODE=peers[0], WAIT="0.5")
        assert found("0.5") == expected(False)
