"""What a watched table and an encrypted backup cost, as the median ratio of alternating rounds.

``python -m benchmarks.options [--only watch|encryption] [--nodes 3] [--rounds 31] [--mebibytes 100 1000]``
"""

from __future__ import annotations

import argparse
import tempfile
from contextlib import ExitStack
from pathlib import Path
from statistics import median, quantiles

from django_raftsqlite.core.common.encryption import new_key
from tests.process.backed_up_site import ALONE, RunningStore, directory
from tests.support import setups
from tests.support.ports import free_ports

IMPORT = "from benchmarks.options import worker"


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=["watch", "encryption"])
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--rounds", type=int, default=31, help="of each write")
    parser.add_argument("--mebibytes", type=int, nargs="+", default=[100, 1000], help="sizes of the database")
    options = parser.parse_args()
    if options.only != "encryption":
        watch(options.nodes, options.rounds)
    for mebibytes in options.mebibytes if options.only != "watch" else ():
        encryption(mebibytes)


def watch(count: int, rounds: int) -> None:
    """Compare one writer on the leader in two equal tables, of which one is watched."""
    peers = [f"127.0.0.1:{port}" for port in free_ports(count)]
    with tempfile.TemporaryDirectory(prefix="watch-") as folder, ExitStack() as stack:
        nodes = {}
        for number, peer in enumerate(peers):
            options = {**setups.RECOMMENDED["postgresql"], "node": peer, "peers": peers, "secret": "s" * 40}
            settings = f"{ALONE}OPTIONS.update({options}, archive=False)"
            nodes[peer] = stack.enter_context(
                RunningStore(Path(folder, str(number)), directory(Path(folder)), settings)
            )
            nodes[peer](IMPORT, "node_status()")
        leader = nodes[nodes[peers[0]]("worker.prepare()", "node_status()['leader']")]
        print(f"{count} nodes: the watched table's rate, as a share of the other's (quartiles)")
        for write in leader("list(worker.WRITES)"):
            pairs = [leader(f"worker.compare({write!r}, {number})") for number in range(rounds)]
            low, middle, high = quantiles(plain / watched for plain, watched in pairs)
            rate = 1 / median(plain for plain, _ in pairs)
            print(f"  {write:28}{middle:.2f} ({low:.2f} to {high:.2f}) of {rate:.0f} a second")


def encryption(mebibytes: int) -> None:
    """Compare two single nodes that back up into a directory, without compression, and restore into a file."""
    with tempfile.TemporaryDirectory(prefix="encryption-") as folder, ExitStack() as stack:
        Path(folder, "key").write_text(new_key())
        sites = []
        for name, option in (("plain", ""), ("encrypted", f"OPTIONS['archive']['key'] = '{folder}/key'")):
            sites.append(
                stack.enter_context(
                    RunningStore(Path(folder, name), directory(Path(folder, name, "kept")), ALONE + option)
                )
            )
            sites[-1](IMPORT, f"worker.fill({mebibytes})")
        print(f"{mebibytes} MiB: plain, and encrypted")
        for line in ("backup --keep 1", "restore --into restored"):
            plain, encrypted = zip(
                *([site(f"worker.measure({line!r})") for site in sites] for _ in range(3)), strict=True
            )
            ratio = median(ours[0] / theirs[0] for theirs, ours in zip(plain, encrypted, strict=True))
            print(f"  raft {line}: {ratio:.2f} times as long")
            for runs in (plain, encrypted):
                seconds, peak, stall = zip(*runs, strict=True)
                print(f"    {median(seconds):.1f} s, {max(peak):.0f} MiB, another thread stalls {max(stall):.0f} ms")


if __name__ == "__main__":
    main()
