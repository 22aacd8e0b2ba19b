"""GroupStorage on three nodes beside FileSystemStorage: saving, serving, memory, a new member, a backup, a restore.

    python -m benchmarks.uploads [--megabytes 200 2000] [--large 50] [--seconds 3] [--dir FOLDER]

Needs Linux, and about ten times the largest of --megabytes on the disk. FileSystemStorage does not sync its files,
while GroupStorage returns when two nodes have the file on disk. Exit status 1 means that a target was missed.
"""

from __future__ import annotations

import argparse
import http.client
import re
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

from tests.process.cluster import ROOT, Cluster, ClusterNode, converge, node_environment, wait_until
from tests.process.uploads import Generated, checksum
from tests.support.ports import free_ports

MODULE = "benchmarks.uploads.verbs"
MB = 10**6
SMALL = 100_000
LONG = 3600
LEAST_RATIO = 0.5
MOST_MEMORY = 50

SERVERS = {
    "gunicorn": ["gunicorn", "--bind", "127.0.0.1:{port}", f"{MODULE}:site('wsgi')"],
    "uvicorn": ["uvicorn", "--port", "{port}", "--factory", "--log-level", "error", f"{MODULE}:asgi"],
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, nargs="*", default=[200, 2000], help="sizes of the whole store")
    parser.add_argument(
        "--large", type=int, default=50, help="MB of the large file; memory is measured at twice that"
    )
    parser.add_argument("--seconds", type=float, default=3.0, help="of each measurement of serving")
    parser.add_argument("--dir", type=Path, help="a folder on the disk to be measured")
    options = parser.parse_args()
    with group(options.dir) as cluster:
        met = [memory(cluster, 2 * options.large * MB)]
        for size, count in ((SMALL, 100), (options.large * MB, 3)):
            met += speed(cluster.followers()[0], size, count, options.seconds)
    for megabytes in options.megabytes:
        with group(options.dir) as cluster:
            operations(cluster, megabytes)
    return 0 if all(met) else 1


@contextmanager
def group(parent: Path | None) -> Iterator[Cluster]:
    with tempfile.TemporaryDirectory(dir=parent) as folder:
        cluster = Cluster(Path(folder), 3, module=MODULE, timeout=60, page_size=65536)
        try:
            for node in cluster:
                node.environment["BENCH_MEDIA"] = f"{folder}/media"
            cluster.start(migrate=False)
            for node in cluster:
                node.call("save", name=f"first of {node.index}", size=SMALL)
            yield cluster
        finally:
            cluster.destroy()


def resident(node: ClusterNode, name: str) -> float:
    """Return a figure of the node's process in MB; see proc(5)."""
    found = re.search(rf"{name}:\s+(\d+)", Path(f"/proc/{node.worker.pid}/status").read_text())
    return int(found[1]) * 1024 / MB


def memory(cluster: Cluster, size: int) -> bool:
    leader, (author, other) = cluster.wait_leader(), cluster.followers()
    roles = {"author": author, "leader": leader, "reader": other}
    before = {role: resident(node, "VmRSS") for role, node in roles.items()}
    author.call("save", name="memory", size=size, wait=LONG)
    assert other.call("read", name="memory", wait=LONG) == checksum(Generated("memory", size))
    added = {role: resident(node, "VmHWM") - before[role] for role, node in roles.items()}
    figures = ", ".join(f"{role} {each:.0f} MB" for role, each in added.items())
    return verdict(f"added memory for {size / MB:g} MB: {figures}", max(added.values()) < MOST_MEMORY)


def speed(node: ClusterNode, size: int, count: int, seconds: float) -> list[bool]:
    ours, theirs = (
        node.call("time_saves", place=each, size=size, count=count, wait=LONG) for each in ("group", "folder")
    )
    print(
        f"saving {size / MB:g} MB: {ours * 1000:.1f} ms, a folder {theirs * 1000:.1f} ms: {ours / theirs:.0f} times"
    )
    met = []
    for server in SERVERS:
        with serving(node, server) as port:
            ours, theirs = (rate(port, f"/{each}/{size}/0.bin", size, seconds) for each in ("group", "folder"))
        text = f"serving {size / MB:g} MB, {server}: {ours:.1f}/s, FileResponse {theirs:.1f}/s: {ours / theirs:.2f}"
        met.append(verdict(text, ours / theirs >= LEAST_RATIO))
    return met


@contextmanager
def serving(node: ClusterNode, server: str) -> Iterator[int]:
    (port,) = free_ports(1)
    command = [sys.executable, "-W", "ignore", "-m", *(word.format(port=port) for word in SERVERS[server])]
    with node.log.open("ab") as log:
        process = subprocess.Popen(
            command, cwd=ROOT, env=node_environment(node.settings, node.environment), stderr=log
        )

    def listens() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        wait_until(f"{server} listens", listens)
        yield port
    finally:
        process.terminate()
        process.wait(LONG)


def rate(port: int, path: str, size: int, seconds: float) -> float:
    """Return the downloads per second of one client."""
    buffer = bytearray(2**20)

    def download() -> None:
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=LONG)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            assert (response.status, sum(iter(lambda: response.readinto(buffer), 0))) == (200, size)

    download()
    began, count = time.perf_counter(), 0
    while time.perf_counter() - began < seconds:
        download()
        count += 1
    return count / (time.perf_counter() - began)


def operations(cluster: Cluster, megabytes: int) -> None:
    leader, backups = cluster.wait_leader(), cluster.folder / "backups"
    backups.mkdir()
    names = [f"{number}.bin" for number in range(megabytes // 2)]
    address = f"127.0.0.1:{free_ports(1)[0]}"
    new = ClusterNode(3, cluster.folder / "node3", address, [], {"join": cluster.peers}, module=MODULE)
    del new.settings["OPTIONS"]["peers"]

    def fill() -> None:
        for name in names:
            leader.call("save", name=name, size=2 * MB, wait=LONG)

    def join() -> None:
        cluster.nodes.append(new)
        new.start()
        converge(cluster.nodes, LONG)

    def restore() -> None:
        leader.call("raft", arguments=["restore", str(backups), "--yes"], wait=LONG)
        cluster.converge(LONG)

    steps: dict[str, Callable[[], object]] = {
        "saving files of 2 MB": fill,
        "a backup": lambda: leader.call("raft", arguments=["backup", str(backups)], wait=LONG),
        "a restore": restore,
        "a new member": join,
    }
    for what, step in steps.items():
        began = time.monotonic()
        step()
        peak = max(resident(node, "VmHWM") for node in cluster)
        print(
            f"{megabytes} MB, {what}: {time.monotonic() - began:.1f} s; the largest process so far had {peak:.0f} MB"
        )
    assert new.call("read", name=names[-1]) == checksum(Generated(names[-1], 2 * MB))


def verdict(text: str, met: bool) -> bool:
    print(f"{text}: {'met' if met else 'MISSED'}", flush=True)
    return met


if __name__ == "__main__":
    sys.exit(main())
