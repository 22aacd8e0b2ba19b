"""The accounts of the workload of transfers, and what they must hold afterwards."""

from __future__ import annotations

ACCOUNTS = 8
OPENING_BALANCE = 1000


def expected_balances(accounts: dict[str, int], texts: list[str]) -> dict[str, int]:
    """What each account must hold after the transfers in ``texts``."""
    held = dict.fromkeys(accounts.values(), OPENING_BALANCE)
    for text in texts:
        _, source, target, amount, _ = text.split(" ", 4)
        held[int(source)] -= int(amount)
        held[int(target)] += int(amount)
    return {name: held[pk] for name, pk in accounts.items()}
