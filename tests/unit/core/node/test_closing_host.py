"""A process that exits while one of its threads takes the node over."""

import threading
from unittest.mock import Mock, call

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.backends import Backends
from django_raftsqlite.core.node.host import HostedNode
from tests.process.cluster import wait_until


def test_a_host_that_opens_during_the_exit_waits_for_the_other_processes_before_it_closes(tmp_path):
    backends = Backends(NodeConfig(name=tmp_path / "db.sqlite3", address="localhost", peers=("localhost",)))
    host = Mock(spec=HostedNode, lost=False)
    is_opening = threading.Event()

    def open_slowly(_deadline):
        is_opening.set()
        wait_until("the exit has begun", lambda: backends.closed)
        return host

    backends._open = open_slowly
    takeover = threading.Thread(target=backends.current)
    takeover.start()
    wait_until("the takeover has begun", is_opening.is_set)
    backends.close(lambda _backend: None)
    takeover.join()
    assert host.method_calls == [call.await_lock_reports(), call.end_write_locks(), call.close()]
