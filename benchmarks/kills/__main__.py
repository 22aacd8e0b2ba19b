"""Oscar's orders on three nodes, while web workers, followers and leaders are killed.

``python -m benchmarks.kills [--minutes 20] [--wheel FILE]``

The exit status is 1 unless each order counts once or fails clearly, the stock matches, and `raft verify` passes.
"""

from __future__ import annotations

import argparse
import itertools
import random
import signal
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

import psutil

from tests.process.cluster import wait_until
from tests.support.archives import unpack

from .. import real
from ..common.network import Loopback
from ..site import visitors
from ..site.deployments import HOSTS, POSTGRESQL_SETUP, RELEASED, Databases, Deployment

SERVED, NO_ANSWER = "served", "no answer"
COUNTS = {
    SERVED: {1},
    **{name: {0, 1} for name in (NO_ANSWER, "CommitOutcomeUnknown")},
    **{name: {0} for name in ("TransactionConflict", "Unavailable", "HostLost", "LeaseTimeout")},
}
"""How often an order may be in the database, by what its visitor was told."""


class TroubledSite(Deployment):
    """A deployment whose processes can be killed. A killed node is started again at once, as by systemd."""

    def __init__(self, name: str, parent: Path) -> None:
        super().__init__(name, parent, Loopback(), is_real=True)
        self._databases: dict[int, Databases] = {}

    def _start_node(self, host: int, databases: Databases) -> None:
        self._databases[host] = databases
        super()._start_node(host, databases)

    def leader(self) -> int:
        """Wait until all hosts answer and one leads, and return that one."""

        def roles() -> list[str]:
            with suppress(OSError, visitors.RequestFailed):
                found = [self._get_json(host, "role") for host in HOSTS]
                return found if sorted(found) == ["follower", "follower", "leader"] else []
            return []

        return wait_until("the cluster is whole", roles, 120, every=0.5).index("leader")

    def kill(self, victim: str) -> None:
        """Kill a web worker, or the node of a follower or of the leader."""
        leader = self.leader()
        if victim == "worker":
            random.choice(psutil.Process(random.choice(self._processes[len(HOSTS) :])).children()).kill()
            return
        host = leader if victim == "leader" else random.choice([each for each in HOSTS if each != leader])
        psutil.Process(self._processes[host]).kill()
        self._start_node(host, self._databases[host])
        self._processes[host] = self._processes.pop()

    def order(self, visitor: int, until: float, pause: float) -> dict[str, str]:
        """Place one order after another, and return each one's answer by its token."""
        answers: dict[str, str] = {}
        while time.monotonic() < until:
            token, view = f"{visitor}-{len(answers)}", random.choice(["order", "order", "sale"])
            try:
                visitors.get(random.choice(self._servers), f"{view}?token={token}", self._cookies[visitor])
                answers[token] = SERVED
            except visitors.RequestFailed as error:
                answers[token] = str(error).partition(": ")[2] or NO_ANSWER
            except OSError:
                answers[token] = NO_ANSWER
            time.sleep(random.uniform(0, 2 * pause))
        return answers

    def wrong_orders(self, answers: dict[str, str]) -> dict[str, tuple[str, int]]:
        """Check the stock and the members, and return the orders whose counts contradict their answers."""
        stored = Counter(self._get_json(self.leader(), "tokens"))
        self.audit()
        self._run(self._databases[0], "raft", "verify")
        return {key: (said, stored[key]) for key, said in answers.items() if stored[key] not in COUNTS.get(said, ())}


def main() -> None:
    """Run the site under kills, and then compare the answers with the database."""
    parser = argparse.ArgumentParser("python -m benchmarks.kills", description=__doc__.partition("\n")[0])
    parser.add_argument("--minutes", type=float, default=20, help="in all (20)")
    parser.add_argument("--every", type=float, default=20, help="seconds between kills (20)")
    parser.add_argument("--visitors", type=int, default=6, help="at once (6)")
    parser.add_argument("--pause", type=float, default=0, help="a visitor's mean seconds between orders (0)")
    parser.add_argument("--wheel", type=Path, help="run this release instead, as in tests/fixtures")
    parser.add_argument("--keep", type=Path, help="an existing folder in which to leave the log and databases")
    options = parser.parse_args()
    if advice := real.missing():
        parser.error(advice)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that everything is ended
    name, kills = POSTGRESQL_SETUP + RELEASED * bool(options.wheel), Counter[str]()
    with (
        tempfile.TemporaryDirectory() as folder,
        closing(TroubledSite(name, Path(options.keep or folder).resolve())) as site,
    ):
        if options.wheel:
            unpack(options.wheel, site.folder.parent / "released")
        site.start()
        until = time.monotonic() + 60 * options.minutes
        with ThreadPoolExecutor(options.visitors) as pool:
            parts = [pool.submit(site.order, number, until, options.pause) for number in range(options.visitors)]
            for victim in itertools.cycle(["worker", "follower", "leader"]):
                if time.monotonic() + options.every >= until:
                    break
                time.sleep(options.every)
                site.kill(victim)
                kills[victim] += 1
        answers = {token: said for part in parts for token, said in part.result().items()}
        print(f"killed: {dict(kills)}\nanswers: {dict(Counter(answers.values()))}", flush=True)
        wrong = site.wrong_orders(answers)
        print(f"the stock matches, and raft verify has passed\nwrong orders: {wrong or 'none'}")
    sys.exit(bool(wrong))


if __name__ == "__main__":
    main()
