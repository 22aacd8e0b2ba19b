"""The benchmark's judge: what is compared with what, and when a target counts as missed."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

pytest.importorskip("rich")

from benchmarks.common.contenders import Contender, Sample
from benchmarks.common.results import Results, against_postgresql, against_sqlite3, p50, ratio
from benchmarks.site.deployments import Round
from benchmarks.site.results import Case, judge

OURS = [
    Contender("three: at the leader", [], ours=True, replicated=True, rival="PostgreSQL"),
    Contender("three: attached", [], ours=True, replicated=True, rival="PostgreSQL"),
]


def sample(rate: float, milliseconds: float) -> Sample:
    return Sample(rate, [int(milliseconds * 1000)] * 100, processor=[0.1])


def rounds(rate: float, milliseconds: float) -> list[Sample]:
    return [sample(rate, milliseconds)] * 3


def results() -> Results:
    found: Results = {}
    for clients in (1, 16):
        for name in ("sqlite3", "PostgreSQL", *(contender.name for contender in OURS)):
            found[name, "transfer", clients] = rounds(100, 10)
    return found


def test_a_ratio_is_taken_round_by_round_so_that_noise_hits_both() -> None:
    found: Results = {
        ("ours", "get", 1): [sample(90, 1), sample(900, 10), sample(9, 100)],
        ("theirs", "get", 1): [sample(100, 2), sample(1000, 20), sample(10, 200)],
    }
    assert ratio(found, "ours", "theirs", "get", 1) == pytest.approx(0.9)
    assert ratio(found, "ours", "theirs", "get", 1, p50) == pytest.approx(0.5)


def test_transfers_are_judged_against_postgresql() -> None:
    found = results()
    found["three: attached", "transfer", 16] = rounds(90, 10)
    found["three: attached", "transfer", 1] = rounds(100, 20)
    missed = [text for text, _, met in against_postgresql(found, OURS, ["transfer"]) if not met]
    assert missed == [
        "transfer, three: attached, 16 clients: at least 1 of PostgreSQL's rate",
        "transfer, three: attached, 1 client: p50 at most 1.5 of PostgreSQL's",
    ]


def test_without_postgresql_nothing_is_judged_against_it() -> None:
    alone = [Contender("three: at the leader", [], ours=True, replicated=True)]
    assert against_postgresql(results(), alone, ["transfer"]) == []


@pytest.mark.parametrize(("milliseconds", "met"), [(20.0, True), (21.0, False)])
def test_the_slowest_of_16_writers_may_take_a_fifth_of_sqlite3s_time(milliseconds: float, met: bool) -> None:
    found = results()
    found["sqlite3", "transfer", 16] = rounds(100, 100)
    for contender in OURS:
        found[contender.name, "transfer", 16] = rounds(100, milliseconds)
    assert [met for *_, met in against_sqlite3(found, OURS, ["transfer"])] == [met, met]


@pytest.mark.parametrize(("writes", "met"), [(198, True), (40, False)])
def test_fast_reads_do_not_count_unless_the_writer_keeps_its_pace(writes: float, met: bool) -> None:
    found: Results = {
        (name, "busy-get", 1): [Sample(100, [1], writes=writes)] for name in ("sqlite3", "three: at the leader")
    }
    assert [met for *_, met in against_sqlite3(found, OURS[:1], ["busy-get"])] == [met]


def orders(count: int, milliseconds: float, *failures: str) -> list[Round]:
    return [Round(1.0, {"order": [milliseconds / 1000] * count}, Counter(failures), 1.0, None)] * 3


@pytest.mark.parametrize(
    ("ours", "expected"),
    [
        (orders(95, 11), [(0.95, True), (1.1, False)]),
        (orders(85, 9), [(0.85, False), (0.9, True)]),
        (orders(95, 9, "/order: TransactionConflict"), [(0.95, False), (0.9, False)]),
    ],
)
def test_the_shops_rates_and_latencies_must_meet_their_targets_without_a_failed_request(ours, expected) -> None:
    by_name = {"PostgreSQL": orders(100, 10), "local": ours}
    verdicts = judge({Case("rush", 0.5): by_name, Case("alone", 0.5): by_name})
    assert [(round(verdict.found, 2), verdict.met) for verdict in verdicts] == expected


@pytest.mark.parametrize(("seconds", "met"), [(0.4, True), (0.6, False)])
def test_the_busiest_node_is_judged_by_its_time_for_each_request(seconds: float, met: bool) -> None:
    ours, theirs = replace(orders(50, 10)[0], node=seconds), replace(orders(100, 10)[0], node=1)
    (verdict,) = judge({Case("cores-48", 0.5): {"PostgreSQL": [theirs], "postgresql-setup": [ours]}})
    assert (verdict.found, verdict.met) == (pytest.approx(2 * seconds), met)


def test_the_large_shop_is_judged_against_the_small_one() -> None:
    (verdict,) = judge({Case("rush", 2): {"local": orders(100, 10), "local, large": orders(89, 10)}})
    assert not verdict.met
