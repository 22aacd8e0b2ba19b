"""A crowd waits for one row on three nodes, while processes die or a member runs the previous release."""

from __future__ import annotations

from concurrent.futures import wait

import pytest

from django_raftsqlite import __version__
from django_raftsqlite.core.sqlite.rules import rules_of
from tests.support.archives import PREVIOUS, unpacked
from tests.support.deadlines import scaled
from tests.support.marks import soak

from .cluster import ROOT, TESTPROJECT, until_accepted, wait_until

SELL = "UPDATE ticket SET sold = sold + 1 RETURNING sold"
NOT_COMMITTED = {"TransactionConflict", "Unavailable", "HostLost", "LeaseTimeout"}


def open_sale(cluster):
    cluster.start(migrate=False)
    cluster[0].call("sql", query="CREATE TABLE ticket AS SELECT 0 AS sold")
    cluster[0].call("sql", query="CREATE TABLE purchase (id INTEGER PRIMARY KEY AUTOINCREMENT, buyer)")
    cluster.converge()


def hold(worker):
    worker.call("begin", "holder")
    worker.call("sql", "holder", query="UPDATE ticket SET sold = sold")


def buy(worker, buyer):
    return worker.send("atomically", str(buyer), queries=[f"INSERT INTO purchase (buyer) VALUES ({buyer})", SELL])


def await_waiters(cluster, count):
    def all_wait():
        return len(cluster[0].status()["row_waits"]) == count

    wait_until(f"{count} buyers wait", all_wait, scaled(30), every=0.1)


def verify(node):
    until_accepted("the copies are equal", lambda: node.call("raft", words=["verify"]), "CommandError")


@pytest.mark.parametrize("victims", [soak("holder"), soak("host"), soak("leader"), "host holder leader"])
def test_each_of_120_purchases_counts_once_or_fails_clearly(new_cluster, victims):
    cluster = new_cluster(election_timeout=scaled(0.5))
    open_sale(cluster)
    leader, (host, other) = cluster.wait_leader(), cluster.followers()
    holder, workers = other.attach(), [node.attach() for node in cluster]  # each takes over if its host dies
    hold(holder)
    purchases = [buy(workers[buyer % 3], buyer) for buyer in range(120)]
    await_waiters(cluster, 120)
    if "host" in victims:
        host.kill()
    if "holder" in victims:
        holder.kill()
    else:
        holder.send("commit", "holder")
    if "leader" in victims:
        wait_until(
            "the sale runs", lambda: other.call("sql", query="SELECT 1 FROM ticket WHERE sold >= 10"), scaled(30)
        )
        leader.kill()
    errors = [(error := each.exception(scaled(70))) and error.kind for each in purchases]
    print({kind or "served": errors.count(kind) for kind in set(errors)})
    verify(other)
    buyers = [buyer for (buyer,) in other.call("sql", query="SELECT buyer FROM purchase")]
    assert other.call("sql", query="SELECT sold FROM ticket") == [[len(buyers)]]
    counts = {None: {1}, "CommitOutcomeUnknown": {0, 1}} | {kind: {0} for kind in NOT_COMMITTED}
    assert all(buyers.count(buyer) in counts[kind] for buyer, kind in enumerate(errors))
    assert errors.count(None) >= (120 if victims == "holder" else 35)


@pytest.mark.parametrize("older_leads", [True, soak(False)])
def test_a_member_of_the_previous_release_and_a_new_one_wait_for_each_others_rows(new_cluster, older_leads):
    cluster = new_cluster(election_timeout=scaled(0.5))
    older, newer = cluster[1], cluster[0]
    older.environment |= {"PYTHONSAFEPATH": "1", "PYTHONPATH": f"{unpacked(PREVIOUS)}:{ROOT}:{TESTPROJECT}"}
    older.status = lambda: older.call("status")  # its socket admits only its own release
    open_sale(cluster)
    if cluster.wait_leader() is not (leader := older if older_leads else newer):
        until_accepted("it leads", lambda: newer.call("raft", words=["transfer", leader.address]), "CommandError")
    assert older.status()["package"] != __version__
    holder = newer if older_leads else older
    hold(holder)
    purchases = [buy(cluster[buyer % 3].worker, buyer) for buyer in range(9)]
    assert not wait(purchases, rules_of(10).row_lock_ms / 1000 + 1).done  # only renewals keep the locks for so long
    if holder is older:  # which is a long job by now, so only those wait who want its row
        newer.call("atomically", queries=["INSERT INTO purchase (buyer) VALUES (-1)"])
    holder.call("commit", "holder")
    assert sorted(each.result(scaled(30)) for each in purchases) == [[[sold]] for sold in range(1, 10)]
    verify(newer)
