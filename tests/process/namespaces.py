"""A network of its own for each node of a cluster: real TCP, on links that lose without a word what goes one way."""

from __future__ import annotations

import itertools
import shlex
import subprocess
from collections.abc import Iterable

from .cluster import Cluster

_SWITCH = "switch"
_LOST = "02:00:00:00:ff:ff"
"""Nobody's address: what is sent there, the bridge brings to everybody, and nobody takes it."""


class NotAllowed(Exception):
    """This machine makes no network namespaces for us (root and iproute2 are needed). The text says why."""


class Namespaces:
    """``size`` network namespaces on one bridge; a node of the cluster lives in each. As :class:`.proxy.Network`, but
    nothing is kept: what is held back is lost, and TCP sends it again when it may, after longer and longer pauses.

    ``hosts`` are the nodes' addresses, which begin with ``subnet``. By default they are loopback ones, which need no
    TLS; here they are led over the bridge. No route leads out.

    The namespaces have no names. Each is held by a process that ends with its standard input, so none outlives the
    test, even after kill -9. Raises NotAllowed, and leaves nothing behind then.
    """

    def __init__(self, size: int = 3, subnet: str = "127.77.0") -> None:
        self.hosts = [f"{subnet}.{number + 1}" for number in range(size)]
        self._holders: dict[str, subprocess.Popen[str]] = {}
        try:
            self._make()
        except NotAllowed:
            self.close()
            raise

    def _make(self) -> None:
        for name in [_SWITCH, *self.hosts]:
            self._create(name)
        self._ip(_SWITCH, "link add bridge type bridge", "link set bridge up")
        for host in self.hosts:
            port, wire = _port(host), f"wire address {_mac(host)} netns {self._holders[host].pid}"
            self._ip(_SWITCH, f"link add {port} type veth peer name {wire}", f"link set {port} master bridge up")
            # Loopback addresses that are not those of this machine's loopback.
            for which in ("all", "wire"):
                self._run(host, f"tee /proc/sys/net/ipv4/conf/{which}/route_localnet", "1")
            self._ip(
                host,
                "link set lo up",
                f"address add {host}/24 dev wire",
                "link set wire gso_max_segs 1 up",  # packets as small as on a real wire, so that each is lost alone
                "route del local 127.0.0.0/8 dev lo table local",
            )
        for source, target in itertools.permutations(self.hosts, 2):
            self._lead(source, target, _mac(target))

    def _create(self, name: str) -> None:
        try:
            holder = self._holders[name] = subprocess.Popen(
                ["unshare", "--net", "sh", "-c", "echo; exec cat"],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                start_new_session=True,
            )
        except OSError as error:
            raise NotAllowed(str(error)) from error
        # Before this line arrives, the process may still be in the machine's own network.
        if (line := holder.stdout.readline()) != "\n":
            raise NotAllowed(line.strip())

    def install(self, cluster: Cluster) -> None:
        """Have the nodes of a cluster, which was made with ``hosts``, live here; before it is started."""
        for node in cluster:
            node.environment["TEST_LAUNCHER"] = self._launcher(_host(node.address))

    def hold(self, source: str, target: str) -> None:
        """Let nothing from the member ``source`` through to ``target``."""
        self._lead(_host(source), _host(target), _LOST)

    def release(self, source: str, target: str) -> None:
        """Let it through again."""
        self._lead(_host(source), _host(target), _mac(_host(target)))

    def drop(self, links: Iterable[tuple[str, str]] = (), match: str = "") -> None:
        """From now on, have exactly these links (source, target) between members lose packets. Needs nftables.

        ``match`` is an expression of nftables that chooses the packets. They are lost on arrival, so the sender gets
        no error.
        """
        pairs = [(_host(source), _host(target)) for source, target in links]
        for host in self.hosts:
            rules = [
                "add table ip faults",
                "flush table ip faults",
                "add chain ip faults in { type filter hook input priority 0; }",
                *(f"add rule ip faults in ip saddr {one} {match} drop" for one, other in pairs if other == host),
            ]
            self._run(host, "nft --file -", "\n".join(rules))

    def throttle(self, member: str, rate: str | None) -> None:
        """Limit both directions of a member's wire to a rate such as "5mbit", or end that limit with None."""
        for name, device in ((_host(member), "wire"), (_SWITCH, _port(_host(member)))):
            limit = f"add dev {device} root tbf rate {rate} burst 16kb latency 200ms"
            self._run(name, f"tc qdisc {limit if rate else f'delete dev {device} root'}")

    def close(self) -> None:
        """Let go of the namespaces. The kernel removes each when the last process in it has ended."""
        while self._holders:
            with self._holders.popitem()[1] as holder:
                holder.kill()

    def _lead(self, source: str, target: str, mac: str) -> None:
        self._ip(source, f"neighbour replace {target} lladdr {mac} dev wire nud permanent")

    def _launcher(self, name: str) -> str:
        return f"nsenter --net=/proc/{self._holders[name].pid}/ns/net"

    def _ip(self, name: str, *commands: str) -> None:
        self._run(name, "ip -batch -", "\n".join(commands))

    def _run(self, name: str, command: str, text: str = "") -> None:
        words = shlex.split(f"{self._launcher(name)} {command}")
        try:
            subprocess.run(words, input=f"{text}\n", capture_output=True, text=True, check=True)
        except (OSError, subprocess.CalledProcessError) as error:
            raise NotAllowed(f"{command}: {getattr(error, 'stderr', None) or error}".strip()) from error


def _host(address: str) -> str:
    return address.partition(":")[0]


def _port(host: str) -> str:
    return f"to{host.rpartition('.')[2]}"


def _mac(host: str) -> str:
    return f"02:00:00:00:00:{int(host.rpartition('.')[2]):02x}"
