"""Helpers for the verbs that change the members."""

from __future__ import annotations

from contextlib import ExitStack

from ..ops.machines import change_machine, follower_address
from .arguments import check_address
from .context import Context, command_errors

CHANGE_TIMEOUT_SECONDS = 10.0


def change_members(context: Context, change: str, *, learner: bool = False) -> None:
    """Ask for a change in a cluster and its followers, through the processes that host them. Raises CommandError."""
    address = context.options["address"]
    if address:
        check_address(address)
    with ExitStack() as stack:
        nodes = {group.alias: stack.enter_context(group.attach()) for group in context.groups()}
        for done in change_machine(nodes, change, address, learner=learner, timeout=context.options["timeout"]):
            context.write(done)


def address_in(group: Context, address: str, asked: Context) -> str:
    """Translate a machine's ``address`` in the ``asked`` cluster to its address in ``group``."""
    with command_errors():
        return address if group is asked else follower_address(group.alias, address)
