"""A web worker that visits itself. Each line of its input names requests, and it prints their mean costs as JSON."""

from __future__ import annotations

import cProfile
import json
import pstats
import random
import sys
import time
from collections import Counter
from typing import Any

from django.core.wsgi import get_wsgi_application
from django.db import connection
from django.test import RequestFactory

from django_raftsqlite.core.node.attach import wire
from django_raftsqlite.status import node_figures


class Worker:
    """The site's application, and a visitor who has logged in."""

    def __init__(self) -> None:
        self._application, self._requests = get_wsgi_application(), RequestFactory(SERVER_NAME="127.0.0.1")
        self._counts: Counter[str] = Counter()
        self._send, wire.send = wire.send, self._counted_send
        connection.execute_wrappers.append(self._counted_execute)
        self.get("enter/u0")

    def get(self, view: str) -> None:
        """Run one request."""
        response = self._application(self._requests.get(f"/{view}").environ, lambda *_: None)
        response.close()
        assert response.status_code == 200, response.content
        self._requests.cookies.update(response.cookies)

    def measure(self, view: str, times: int) -> dict[str, float]:
        """Return the mean costs of a view. Times are in seconds."""
        before = self._totals_of_node()
        self._counts.clear()
        began = time.process_time()
        for _ in range(times):
            self.get(view)
        costs = {"worker": time.process_time() - began, **self._counts}
        costs |= {name: total - before[name] for name, total in self._totals_of_node().items()}
        return {name: cost / times for name, cost in costs.items()}

    def profile(self, view: str, times: int, file: str) -> float:
        """Save a view's profile, and return the mean number of its function calls."""
        with cProfile.Profile(time.thread_time) as profile:
            for _ in range(times):
                self.get(view)
        profile.dump_stats(file)
        return pstats.Stats(profile).total_calls / times

    def _totals_of_node(self) -> dict[str, float]:
        if (node := getattr(connection.connection, "node", None)) is None:
            return {}
        return {"turn": node_figures()["histograms"]["lease_held"]["sum"], "entries": node.status()["applied_index"]}

    def _counted_send(self, *arguments: Any, **keywords: Any) -> None:
        self._counts["calls"] += 1
        self._send(*arguments, **keywords)

    def _counted_execute(self, execute: Any, *arguments: Any) -> Any:
        self._counts["statements"] += 1
        return execute(*arguments)


if __name__ == "__main__":
    random.seed(0)
    worker = Worker()
    for method, *arguments in map(json.loads, sys.stdin):
        print(json.dumps(getattr(worker, method)(*arguments)), flush=True)
