"""A network namespace for each node of a cluster: real TCP, on links that can drop packets in one direction."""

from __future__ import annotations

import itertools
import shlex
import subprocess
from collections.abc import Iterable

from .cluster import Cluster

_SWITCH = "switch"
_LOST = "02:00:00:00:ff:ff"
"""An unused MAC address. The bridge floods frames for this address to all ports, and no host accepts the frames."""


class NotAllowed(Exception):
    """This machine does not let the tests create network namespaces, which needs root and iproute2.

    The message gives the reason.
    """


class Namespaces:
    """A set of ``size`` network namespaces on one bridge, each for one node of the cluster.

    Unlike :class:`.proxy.Network`, a blocked link buffers nothing: packets are lost, and TCP retransmits with growing
    pauses.

    ``hosts`` are the nodes' addresses, which begin with ``subnet``. The default is loopback addresses, which need no
    TLS and are routed over the bridge here. No route leaves the namespaces.

    The namespaces are unnamed. Each is kept alive by a process that exits when standard input closes, so no namespace
    outlives the test, even after kill -9. If the setup fails, the constructor cleans up and raises NotAllowed.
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
            # Allow loopback addresses on an interface other than the loopback device.
            for which in ("all", "wire"):
                self._run(host, f"tee /proc/sys/net/ipv4/conf/{which}/route_localnet", "1")
            self._ip(
                host,
                "link set lo up",
                f"address add {host}/24 dev wire",
                "link set wire gso_max_segs 1 up",  # real packet sizes, so that packets are lost one by one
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
        # Until this line arrives, the process may still be in the machine's own network namespace.
        if (line := holder.stdout.readline()) != "\n":
            raise NotAllowed(line.strip())

    def install(self, cluster: Cluster) -> None:
        """Make the nodes run in the namespaces. Call this before starting a cluster created with ``hosts``."""
        for node in cluster:
            node.environment["TEST_LAUNCHER"] = self._launcher(_host(node.address))

    def hold(self, source: str, target: str) -> None:
        """Drop all packets from the member ``source`` to ``target``."""
        self._lead(_host(source), _host(target), _LOST)

    def release(self, source: str, target: str) -> None:
        """Deliver packets from the member ``source`` to ``target`` again."""
        self._lead(_host(source), _host(target), _mac(_host(target)))

    def drop(self, links: Iterable[tuple[str, str]] = (), match: str = "") -> None:
        """Make exactly the given links (source, target) between members drop packets from now on. Needs nftables.

        ``match`` is an nftables expression that selects the packets. Packets are dropped on arrival, so the sender
        gets no error.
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
        """Limit both directions of a member's link to a rate such as "5mbit", or remove the limit with None."""
        for name, device in ((_host(member), "wire"), (_SWITCH, _port(_host(member)))):
            limit = f"add dev {device} root tbf rate {rate} burst 16kb latency 200ms"
            self._run(name, f"tc qdisc {limit if rate else f'delete dev {device} root'}")

    def close(self) -> None:
        """Release the namespaces. The kernel removes a namespace when the last process inside has exited."""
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
