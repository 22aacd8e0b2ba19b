"""The scenario that a seed determines: the cluster, the network, the clients and the list of faults."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace


@dataclass(frozen=True)
class Fault:
    """A fault that begins ``at`` seconds after the start and continues for ``lasts`` seconds.

    ``who`` and ``other`` are positions in the cluster, or -1 for the leader at that moment. The meaning of ``amount``
    depends on the kind.
    """

    at: float
    kind: str
    who: int
    other: int = 0
    amount: float = 0.0
    lasts: float = 0.0

    def __str__(self) -> str:
        who = "the leader" if self.who < 0 else f"n{self.who}"
        return f"{self.at:7.3f} {self.kind} {who} other=n{self.other} amount={self.amount:.3f} lasts={self.lasts:.3f}"


@dataclass(frozen=True)
class Scenario:
    """The parameters of one run. All other choices are drawn from the seed during the run.

    - ``spared``: faults hit only a minority that excludes the leader, and the leader must lead to the end.
    - ``damaged``: in the end, a byte of a member's table is changed on disk. The damage must be found and healed.
    - ``restores``: backups are taken and restored.
    - ``archive``: the log is archived.
    - ``locks``: clients take a lock.
    - ``services``: clients queue batches, and use keys and the log's clock.
    - ``small_cache``: applying an entry writes to the WAL before COMMIT, as in a large transaction.
    - ``holds_cache``: the database holds a cache, so entries are applied without delay and writers wait for receipts.
    - ``bulky``: clients insert and delete rows that are large enough to fill a crowded disk.
    - ``unequal_disks``: crowded disks differ in their free space.
    - ``idle_snapshots``: in the end, a member returns to an idle cluster whose logs were truncated meanwhile.
    - ``rests``: in the end, all background work must come to an end.
    - ``shop``: most transactions lock shared rows, at both isolation levels.
    - ``leases``: every process also reads at the level "current", and clock rates differ as much as that allows.
    - ``differing``: members move between versions of SQLite, which differ for one of so many writes.
    """

    seed: int
    nodes: int
    seconds: float
    delay: tuple[float, float]
    faults: tuple[Fault, ...]
    clients: int
    guests: int
    keys: int
    timeout: float = 5.0
    apply_timeout: float = 60.0
    lease_timeout: float = 1.0
    fixed_lease_timeout: bool = False
    wal_limit: int = 64 * 1024 * 1024
    tail_entries: int = 16384
    log_entries: int = 10_000
    checkpoint_pages: int = 4000
    small_batches: bool = False
    small_parts: bool = False
    links_break: bool = False
    apply_per_tick: int = 2048
    payload: int = 20
    sync: float = 0.0
    reluctant: bool = False
    upgrade: bool = False
    spared: bool = False
    damaged: bool = False
    spares: int = 0
    restores: bool = False
    archive: bool = False
    locks: bool = False
    services: bool = False
    small_cache: bool = False
    holds_cache: bool = False
    bulky: bool = False
    unequal_disks: bool = False
    idle_snapshots: bool = False
    rests: bool = False
    shop: bool = False
    leases: bool = False
    differing: int = 0

    def without(self, faults: set[int]) -> Scenario:
        """Return a copy of the scenario without the faults at the given positions."""
        return replace(self, faults=tuple(f for number, f in enumerate(self.faults) if number not in faults))


KINDS = {
    "kill": 5,
    "power": 5,
    "kill_in_call": 6,
    "cut": 6,
    "isolate": 6,
    "halves": 3,
    "block": 6,
    "block_isolate": 4,
    "reset": 6,
    "stall": 6,
    "slow_sync": 4,
    "slow_apply": 4,
    "disk_error": 2,
    "disk_full": 2,
    "clock_jump": 4,
    "kill_guest": 3,
    "transfer": 3,
    "restart": 3,
    "blink_all": 1,
    "slow_network": 2,
}
"""The relative frequency of each kind of fault."""

OF_ONE = {
    "kill",
    "power",
    "kill_in_call",
    "cut",
    "isolate",
    "block",
    "block_isolate",
    "reset",
    "stall",
    "slow_sync",
    "slow_apply",
    "disk_error",
    "disk_full",
    "clock_jump",
    "kill_guest",
    "foreign",
    "dread",
    "congest",
    "exit",
    "freeze",
}
"""The kinds of fault that affect only one member and that member's links."""

GENTLE = ("exit", "transfer", "kill_guest", "clock_jump", "back_up")
"""The kinds of fault that must cost no surviving transaction an id or a row lock."""


def make(
    seed: int, *, kinds: dict[str, int] | None = None, shop: bool | None = None, leases: bool | None = False
) -> Scenario:
    """Return the scenario of a seed. With None, three of ten seeds have the shop, and two of ten have leases."""
    chance = random.Random(f"scenario {seed}")
    nodes = chance.choice([1, 2, 3, 3, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7])
    seconds = chance.choice([2.0, 4.0, 6.0])
    delay = chance.choice([(0.0002, 0.001), (0.0005, 0.003), (0.0005, 0.003), (0.002, 0.02), (0.01, 0.06)])
    weights = kinds or KINDS
    faults = []
    at = 0.0
    gap = chance.choice([0.1, 0.2, 0.4, 1.0])
    while True:
        at += chance.expovariate(1 / gap)
        if at >= seconds:
            break
        (kind,) = chance.choices(list(weights), list(weights.values()))
        who = -1 if chance.random() < 0.45 else chance.randrange(nodes)
        other = chance.randrange(nodes)
        faults.append(
            Fault(round(at, 4), kind, who, other, round(chance.random(), 4), round(chance.expovariate(1 / 0.8), 4))
        )
    # Each family of faults below has a separate generator, so that the rest of a seed's scenario stays the same.
    apart = random.Random(f"divergence {seed}")
    spared = nodes > 2 and apart.random() < 0.15
    if nodes > 2 and apart.random() < 0.4:
        for _ in range(apart.choice([1, 2])):
            when = round(apart.uniform(0.0, seconds), 4)
            faults.append(Fault(when, "foreign", apart.choice([-1, apart.randrange(nodes)])))
        faults.sort(key=lambda fault: fault.at)
    if spared:
        faults = [fault for fault in faults if fault.kind in OF_ONE]
    # Members that join and leave.
    apart = random.Random(f"members {seed}")
    spares = 0
    if not spared and nodes < 6 and apart.random() < 0.35:
        spares, seconds = apart.choice([1, 2]), max(seconds, 4.0)
        for _ in range(apart.choice([3, 6, 9])):
            kind = apart.choice(["join", "join", "remove", "wipe", "wipe", "wipe"])
            when, who = round(apart.uniform(0.0, seconds), 4), apart.randrange(nodes + spares)
            faults.append(Fault(when, kind, who, amount=round(apart.random(), 4)))
        faults.sort(key=lambda fault: fault.at)
    # Entries that members cannot apply.
    apart_again = random.Random(f"stuck {seed}")
    if apart_again.random() < 0.3:
        for kind in apart_again.choices(["hinder", "hinder", "dread"], k=apart_again.choice([1, 2, 4])):
            when, who = round(apart_again.uniform(0.0, seconds), 4), apart_again.choice([-1, *range(nodes)])
            amount, lasts = round(apart_again.random(), 4), round(apart_again.expovariate(1 / 1.5), 4)
            if kind == "dread" or not spared:
                faults.append(Fault(when, kind, who, amount=amount, lasts=lasts))
        faults.sort(key=lambda fault: fault.at)
    # Restores and the archive.
    further = random.Random(f"restores {seed}")
    restores, archive = further.random() < 0.12, further.random() < 0.15
    if restores or archive:
        seconds = max(seconds, 4.0)
        faults.append(Fault(0.1, "back_up", -1))
        drawn = ["back_up"] * 3 + ["restore"] * 4 * restores + ["storage_down"] * 2 * archive
        for kind in further.choices(drawn, k=further.choice([6, 10, 15])):
            when, who = round(further.uniform(0.0, seconds), 4), further.choice([-1, further.randrange(nodes)])
            amount, lasts = round(further.random(), 4), round(further.expovariate(1 / 0.8), 4)
            faults.append(Fault(when, kind, who, amount=amount, lasts=lasts))
        faults.sort(key=lambda fault: fault.at)
    # Requests that the cluster may abort.
    poisons = random.Random(f"poisons {seed}")
    poisoned = not spared and poisons.random() < 0.3
    if poisoned:
        seconds = 6.0
        for kind in poisons.choices(["poison", "cramp", "relapse"], [6, 2, 1], k=poisons.choice([2, 4, 6])):
            when, who = round(poisons.uniform(0.0, seconds), 4), poisons.randrange(nodes)
            amount, lasts = round(poisons.random(), 4), round(poisons.expovariate(1 / 1.5), 4)
            faults.append(Fault(when, kind, who, amount=amount, lasts=lasts))
        faults.sort(key=lambda fault: fault.at)
    # Links that are congested in one direction.
    links = random.Random(f"links {seed}")
    for _ in range(links.choice([0, 0, 0, 1, 3])):
        when, who = round(links.uniform(0.0, seconds), 4), links.randrange(nodes)
        faults.append(
            Fault(when, "congest", who, amount=round(links.random(), 4), lasts=round(links.random() * 2, 4))
        )
    # Disks that ordinary writes fill.
    disks = random.Random(f"disks {seed}")
    bulky = not spared and disks.random() < 0.15
    for _ in range(bulky * disks.choice([1, 1, 2])):
        when, who = round(disks.uniform(0.0, seconds / 2), 4), disks.randrange(nodes)
        faults.append(Fault(when, "crowd", who, other=int(disks.random() < 0.25), amount=round(disks.random(), 4)))
    faults.sort(key=lambda fault: fault.at)
    scenario = Scenario(
        seed=seed,
        nodes=nodes,
        seconds=seconds,
        delay=delay,
        faults=tuple(faults),
        clients=chance.choice([1, 1, 2]),
        guests=chance.choice([0, 0, 1]),
        keys=chance.choice([1, 2, 3]),
        timeout=chance.choice([1.0, 3.0, 5.0]),
        lease_timeout=chance.choice([0.3, 1.0]),
        wal_limit=chance.choice([40_000, 64 * 1024 * 1024, 64 * 1024 * 1024]),
        tail_entries=chance.choice([4, 16384]),
        log_entries=chance.choice([5, 5, 30, 10_000]),
        checkpoint_pages=chance.choice([8, 4000, 4000]),
        small_batches=chance.random() < 0.4,
        small_parts=chance.random() < 0.3,
        links_break=chance.random() < 0.5,
        apply_per_tick=chance.choice([3, 2048]),
        payload=chance.choice([20, 200, 2000]),
        reluctant=chance.random() < 0.3 and not spared,
        sync=chance.choice([0.0, 0.0, 0.001, 0.01]),
        spared=spared,
        spares=spares,
        restores=restores,
        archive=archive,
        bulky=bulky,
        unequal_disks=bulky and disks.random() < 0.5,
        idle_snapshots=random.Random(f"snapshots {seed}").random() < 0.15,
        rests=random.Random(f"rests {seed}").random() < 0.15,
        fixed_lease_timeout=random.Random(f"lease {seed}").random() < 0.3,
        locks=random.Random(f"locks {seed}").random() < 0.15,
        holds_cache=random.Random(f"cache {seed}").random() < 0.15,
        services=random.Random(f"services {seed}").random() < 0.3,
        small_cache=poisoned and poisons.random() < 0.5,
        damaged=nodes > 2 and apart.random() < 0.5,
    )
    if shop is None:
        shop = random.Random(f"shop {seed}").random() < 0.3
    if leases is None:
        leases = random.Random(f"read leases {seed}").random() < 0.2
    scenario = _with_shop(scenario) if shop else scenario
    return _with_leases(scenario) if leases else scenario


def for_lock_manager(seed: int) -> Scenario:
    """Return a short run of the shop, with new and deposed leaders, resent requests, stalls and restores."""
    chance = random.Random(f"lock manager {seed}")
    restores = chance.random() < 0.15
    faults = [Fault(0.1, "back_up", -1), Fault(round(chance.uniform(0.5, 1.2), 4), "restore", -1)] * restores
    kinds = ["transfer", "kill", "exit", "block_isolate", "isolate", "reset", "stall", "freeze", "kill_guest"]
    for kind in chance.choices(kinds, [3, 2, 1, 2, 1, 2, 2, 1, 1], k=chance.choice([2, 3, 4])):
        when, amount = round(chance.uniform(0.2, 1.2), 4), round(chance.random(), 4)
        who, lasts = chance.choice([-1, -1, -1, 0, 1, 2]), chance.choices([0.1, 1.2, 4.5], [6, 6, 1])[0]
        faults.append(Fault(when, kind, who, chance.randrange(3), amount, lasts))
        if kind == "transfer" and chance.random() < 0.5:
            faults.append(Fault(round(when + chance.uniform(0.02, 0.2), 4), "transfer", -1))
    faults.sort(key=lambda fault: fault.at)
    return Scenario(seed, 3, 1.5, (0.001, 0.01), tuple(faults), 1, 1, 1, restores=restores, shop=True)


def for_versions(seed: int) -> Scenario:
    """Return a seed's scenario, in which the members also move to another SQLite, and often back or further.

    A move may be unfinished, or so quick that all are down together. Half of the scenarios have few other faults.
    """
    scenario, chance = make(seed, leases=None), random.Random(f"versions {seed}")
    share = chance.choice([0.25, 1.0])
    faults = [fault for fault in scenario.faults if fault.kind not in KINDS or chance.random() < share]
    at, machines = 0.0, range(scenario.nodes + scenario.spares)
    for version in chance.choice([[1], [1, 0], [1, 0], [1, 2], [2, 1], [1, 0, 1]]):
        gap = chance.choice([0.01, 0.4, 0.8, 1.5]) * 3 / max(len(machines), 3)
        for who in chance.sample(machines, chance.choice([len(machines), chance.randint(1, len(machines))])):
            at += gap * chance.uniform(0.5, 1.5)
            lasts = round(chance.expovariate(1 / 0.3), 4)
            faults.append(Fault(round(at, 4), "move", who, version, round(chance.random(), 4), lasts))
        at += chance.uniform(0.0, 1.0)
    faults.sort(key=lambda fault: fault.at)
    seconds, differing = max(scenario.seconds, round(at, 4)), chance.choice([1, 5, 30, 200])
    return replace(scenario, faults=tuple(faults), seconds=seconds, differing=differing)


def _with_leases(scenario: Scenario) -> Scenario:
    """Add readers under read leases, in guests too, long entries, and faults that are over before a lease is.

    Half of the scenarios are shorter and lose most of their outages, since nobody holds a lease without a leader.
    """
    chance = random.Random(f"lease faults {scenario.seed}")
    kinds = ["kill", "blink_host", "blink_host", "exit", "block_isolate", "congest", "delay_grant"] + [
        "transfer",
        "desert",
    ] * (not scenario.spared)
    faults = list(scenario.faults)
    if chance.random() < 0.5:
        kept = [fault for fault in faults if fault.kind not in KINDS or chance.random() < 0.1]
        faults = [replace(fault, at=fault.at / 2) for fault in kept]
        scenario = replace(scenario, seconds=scenario.seconds / 2)
    for kind in chance.choices(kinds, k=chance.choice([3, 6, 9])):
        when, who = round(chance.uniform(0.0, scenario.seconds), 4), chance.choice([-1, *range(scenario.nodes)])
        amount, lasts = round(chance.random(), 4), round(chance.uniform(0.05, 0.4), 4)
        faults.append(Fault(when, kind, who, amount=amount, lasts=lasts))
    if scenario.spares and chance.random() < 0.5:
        faults.append(Fault(0.0, "join", 0))  # a learner
    for _ in range(chance.choice([0, 2, 3])):
        # Most come early, while all members are still up and can be asked.
        when, who = (
            round(scenario.seconds * chance.random() ** 2, 4),
            chance.randrange(scenario.nodes + scenario.spares),
        )
        amount, lasts = round(chance.random(), 4), round(chance.uniform(0.2, 0.6), 4)
        faults.append(Fault(when, "long_entries", who, amount=amount, lasts=lasts))
    faults.sort(key=lambda fault: fault.at)
    return replace(scenario, leases=True, guests=1, faults=tuple(faults))


def _with_shop(scenario: Scenario) -> Scenario:
    """Add the shop's clients, hosts that exit and guests that freeze. Sometimes only gentle faults come first."""
    chance = random.Random(f"shop faults {scenario.seed}")
    calm = chance.choice([0.0, 0.0, 2.0])
    faults = [replace(fault, at=round(fault.at + calm, 4)) for fault in scenario.faults]
    seconds = scenario.seconds + calm
    for kind in chance.choices(["exit", "freeze"], k=chance.choice([0, 2, 3])):
        when = round(chance.uniform(0.0 if kind in GENTLE else calm, seconds), 4)
        faults.append(Fault(when, kind, chance.randrange(scenario.nodes), amount=round(chance.random(), 4)))
    faults.sort(key=lambda fault: fault.at)
    links_break = scenario.links_break and not calm
    return replace(scenario, shop=True, guests=1, seconds=seconds, faults=tuple(faults), links_break=links_break)
