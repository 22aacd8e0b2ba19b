"""What the verbs ``add``, ``remove`` and ``transfer`` share."""

from __future__ import annotations

from .arguments import check_address
from .context import Context

CHANGE_TIMEOUT = 10.0


def change_members(context: Context, change: str, *, learner: bool = False) -> None:
    """Ask the leader for a change, through the process that hosts this node. Raises CommandError if it is refused."""
    address = context.options["address"]
    if address:
        check_address(address)
    with context.attach() as node:
        context.write(node.change_members(change, address, learner=learner, timeout=context.options["timeout"]))
