"""The search for deadlocks, compared with a search of all paths."""

import random
from itertools import pairwise, permutations

from django_raftsqlite.core.node.messages.locks import Owner
from django_raftsqlite.core.node.rows.deadlocks import find_cycles
from django_raftsqlite.core.node.rows.lock_table import Holder
from tests.support.seeds import choose_seed


def test_each_cycle_loses_the_transaction_with_the_least_work_that_was_the_last_to_wait():
    chance = random.Random(choose_seed())
    for _ in range(300):
        holders = [Holder(Owner(str(n), n, work=chance.randrange(3)), "node", 0.0, place=n) for n in range(6)]
        waits = {
            waiter: chance.sample([each for each in holders if each is not waiter], chance.randint(1, 2))
            for waiter in chance.sample(holders, 5)
        }
        paths = (list(path) for size in range(2, 6) for path in permutations(waits, size))
        cycles = [path for path in paths if all(b in waits[a] for a, b in pairwise([*path, path[0]]))]
        found = list(find_cycles(waits))
        victims = {min(cycle, key=lambda each: (each.owner.work, -each.place)) for cycle in cycles}
        assert {cycle[0] for cycle in found} == victims and all(cycle in cycles for cycle in found)
