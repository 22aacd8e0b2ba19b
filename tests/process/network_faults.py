"""Network faults, crashes and membership changes on three machines, under a load whose history is recorded."""

from __future__ import annotations

import itertools
import random
import shutil
import signal
import time
from collections.abc import Iterable, Sequence

from .chaos import Chaos
from .cluster import FOLLOWERS, Cluster, ClusterNode, RemoteError, Worker, wait_until
from .keys import STORES
from .namespaces import Namespaces

BASIC_FAULTS = ("isolate", "deafen", "mute", "bridge", "loss", "slow_link", "remove_while_cut_off")
ALL_FAULTS = (
    *BASIC_FAULTS,
    "loss_everywhere",
    "lose_large_packets",
    "flap",
    "crash",
    "remove",
    "suspend",
    "kill_host",
)
"""The names of all faults. Each has a method in :class:`NetworkChaos`, named with a leading underscore."""

FAULT_SECONDS = (2.0, 7.0)
"""The range of a fault's minimum duration: longer than an election, and sometimes longer than a call's timeout."""

RECOVERY_SECONDS = 120.0
"""The time after which a cluster counts as unable to recover. This is not a performance requirement."""

LARGE_WRITE_BYTES = 1_000_000

ALIASES = ("default", *FOLLOWERS)

Link = tuple[ClusterNode, ClusterNode]


class NetworkChaos(Chaos):
    """A light load on three machines, with one fault after another. Only the test's thread may call the methods.

    Each machine has a process that hosts the node and a guest process that never does, as with ``raft serve``. A
    fault's method receives the victim and the two other machines. The seed determines the faults, but not the
    scheduling of threads.
    """

    rest = 0.7

    def __init__(self, cluster: Cluster, rng: random.Random, network: Namespaces) -> None:
        kinds = {"recorded": (2, 2, 2), "looking": (1, 1, 1), "following": (1, 1, 1)}
        kinds |= {"storing": (1, 1, 1), "peeking": (len(STORES),) * 3}
        super().__init__(cluster, rng, kinds, guests=True)
        self._network = network

    def inject(self, fault: str) -> None:
        """Run one fault, repair the network, and wait until all three machines vote and write again."""
        leader = self.cluster.wait_leader(RECOVERY_SECONDS)
        victim = self.cluster[(leader.index + self._rng.choice([0, 0, 1, 2])) % 3]
        others = self._rng.sample([node for node in self.cluster if node is not victim], 2)
        role = "the leader" if victim is leader else "a follower"
        print(f"{time.strftime('%X')} {fault}: {victim}, {role}", flush=True)
        self.disturbed[fault] += 1
        getattr(self, f"_{fault}")(victim, others)
        self._drop([])
        self.wait_for_writes(self.cluster)
        wait_until("all three machines are voters", self._all_vote, RECOVERY_SECONDS, every=0.2)

    def wait_for_writes(self, nodes: Iterable[ClusterNode]) -> None:
        """Wait until a new write has been acknowledged on each of the machines."""
        for node in nodes:
            guest = self._guests[node]
            wait_until(
                f"{node} writes",
                lambda guest=guest: guest.call("append", wait=RECOVERY_SECONDS),
                RECOVERY_SECONDS,
                every=0.2,
            )

    # Links ------------------------------------------------------------------------------------------------

    def _isolate(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        self._drop(self._links("isolate", victim))
        self._endure(others)

    def _deafen(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        self._drop(self._links("deafen", victim))
        self._endure(others)

    def _mute(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        self._drop(self._links("mute", victim))
        self._endure(others)

    def _bridge(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        """Break one link. The machine in the middle can still reach the leader, whichever machine leads."""
        far, middle = others
        self._drop([(victim, far), (far, victim)])
        self._endure([middle])

    def _loss(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        self._drop(self._links("isolate", victim), f"numgen random mod 100 < {self._rng.choice([10, 20, 30])}")
        self._endure(others)

    def _loss_everywhere(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        self._drop(itertools.permutations(self.cluster, 2), f"numgen random mod 100 < {self._rng.choice([10, 30])}")
        self._endure([])

    def _lose_large_packets(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        """Let only small packets pass, as a tunnel with a wrong MTU does.

        A connection works until the first large packet, so each healthy machine is made to send large packets.
        """
        self._drop(self._links("isolate", victim), "meta length > 1400")
        for node in others:
            self._guests[node].call("append", wait=RECOVERY_SECONDS, padding=10_000)
        self._endure(others)

    def _flap(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        for links in [self._links("isolate", victim), []] * 4:
            self._drop(links)
            time.sleep(self._rng.uniform(0.2, 2.0))

    def _slow_link(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        """Saturate a slow link with one large write. Any outcome is allowed, and is checked with the history."""
        self._network.throttle(victim.address, "5mbit")
        author = self._guests[self._rng.choice([victim, *others])]
        author.call("append", wait=RECOVERY_SECONDS, padding=LARGE_WRITE_BYTES)
        self._endure(self.cluster.nodes)
        self._network.throttle(victim.address, None)

    # Machines ---------------------------------------------------------------------------------------------

    def _crash(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        """Kill a whole machine. The other machines receive no TCP reset."""
        self._drop(self._links("isolate", victim))
        victim.destroy()
        self._endure(others)
        self._boot(victim)

    def _suspend(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        """Stop the hosting process for about as long as a read lease lasts, and then for long. The guest goes on."""
        for seconds in (self._rng.uniform(0.05, 0.4), None):
            victim.worker.pause()
            if seconds is None:
                self._endure(others)
            else:
                time.sleep(seconds)
            victim.worker.signal(signal.SIGCONT)
            self.wait_for_writes([victim])

    def _kill_host(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        """Kill only the hosting process, so that the guest still sees the read lease."""
        self._replace(victim, victim.worker)
        self._endure(others)

    def _remove_while_cut_off(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        self._drop(self._links("isolate", victim))
        # A connection that is still open would deliver the removal later, without a new handshake.
        wait_until(f"the connections of {victim} end", lambda: _alone(victim), RECOVERY_SECONDS, every=0.2)
        self._remove(victim, others)

    def _remove(self, victim: ClusterNode, others: list[ClusterNode]) -> None:
        """Remove a machine, check that the machine stops serving, and let it join again with an empty log.

        The restarted processes are under load from the start, while the machine is still isolated.
        """
        self._change_members(others[0], "remove", victim)
        self._drop([])
        for worker in (victim.worker, self._guests[victim]):
            wait_until(
                f"the removed {victim} refuses reads",
                lambda worker=worker: _refuses_reads(worker),
                RECOVERY_SECONDS,
                every=0.2,
            )
        victim.destroy()
        for alias in ALIASES:
            shutil.rmtree(f"{victim.file_of(alias)}.raft")
        if self._rng.random() < 0.5:  # The manual also deletes the database; the node's message does not.
            for path in victim.folder.glob(f"{victim.name.stem}*{victim.name.suffix}*"):
                path.unlink()
        victim.settings["OPTIONS"] |= {"peers": None, "join": [node.address for node in others]}
        self._drop(self._links("isolate", victim))
        self._boot(victim)
        self._change_members(others[1], "add", victim)
        self._endure(others)

    def _change_members(self, operator: ClusterNode, verb: str, member: ClusterNode) -> None:
        """Repeat ``raft add`` or ``raft remove`` until success. A command that timed out may have taken effect."""

        def changed() -> bool:
            try:
                self._guests[operator].call("raft", wait=RECOVERY_SECONDS, words=[verb, member.address])
            except RemoteError as error:
                print(f"raft {verb}: {error}")
                return {"add": " already", "remove": f"{member.address} is not a member"}[verb] in error.text
            return True

        wait_until(f"raft {verb} {member.address} takes effect", changed, RECOVERY_SECONDS, every=0.5)

    def _boot(self, node: ClusterNode) -> None:
        """Start a machine's processes and the load, without waiting until the node can serve."""
        node.start(wait=False).wait_ready()
        self._guests[node] = self._attach(node)
        for worker in (node.worker, self._guests[node]):
            self.load(node, worker)

    # Tools ------------------------------------------------------------------------------------------------

    def _attach(self, node: ClusterNode) -> Worker:
        return node.attach(host=False)

    def _drop(self, links: Iterable[Link], match: str = "") -> None:
        self._network.drop([(source.address, target.address) for source, target in links], match)

    def _endure(self, writers: Sequence[ClusterNode]) -> None:
        """Let the fault last for a random time, and then until each of ``writers`` has completed a write."""
        time.sleep(self._rng.uniform(*FAULT_SECONDS))
        self.wait_for_writes(writers)

    def _all_vote(self) -> bool:
        return all(
            [member["role"] in ("leader", "follower") for member in _members(node, alias).values()] == [True] * 3
            for node in self.cluster
            for alias in ALIASES
        )


def _members(node: ClusterNode, alias: str = "default") -> dict[str, dict[str, object]]:
    return {member["address"]: member for member in (node.status(alias) or {"members": []})["members"]}


def _alone(node: ClusterNode) -> bool:
    return [member["reachable"] for address, member in _members(node).items() if address != node.address] == [
        False
    ] * 2


def _refuses_reads(worker: Worker) -> bool:
    try:
        worker.call("balances", level="local")
    except RemoteError as error:
        return "removed" in error.text or "no longer a member" in error.text
    return False
