"""The lookup of members' host names, away from the loop thread."""

from __future__ import annotations

import asyncio
import contextlib
import ipaddress
import socket
import threading
from collections.abc import Sequence
from typing import Any

from ...common.addresses import split_address
from ...common.interruptions import Future
from ...common.shortages import start_thread

_REFRESH_SECONDS = 0.2
"""The seconds that a caller waits for a lookup if the member's addresses are already known.

The caller then gets the known addresses. The lookup goes on, and its result serves the next caller.
"""


async def getaddrinfo(host: str, port: int) -> Sequence[Any]:
    """Resolve a name in a new thread. asyncio's executor would refuse once the program's main thread has ended."""
    answer: Future[Sequence[Any]] = Future()
    answer.set_running_or_notify_cancel()

    def ask() -> None:
        try:
            answer.set_result(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM))
        except Exception as error:
            answer.set_exception(error)

    start_thread(threading.Thread(target=ask, name="raftsqlite-lookup", daemon=True))
    return await asyncio.wrap_future(answer)


class Resolver:
    """The IP addresses of members. Loop thread; each lookup runs in a thread of its own.

    ``known`` has each member's last answer, and ``failures`` the reason why its latest lookup gave none. A member has
    one lookup at a time, so that a silent name server cannot take all threads.
    """

    def __init__(self) -> None:
        self.known: dict[str, list[str]] = {}
        self.failures: dict[str, str] = {}
        self._lookups: dict[str, asyncio.Task[None]] = {}

    async def addresses(self, member: str, timeout: float) -> list[str]:
        """Return a member's IP addresses, or its last ones if DNS fails. Raises OSError if none was ever known."""
        if (lookup := self.refresh(member)) is None:
            return [split_address(member)[0]]
        await asyncio.wait([lookup], timeout=_REFRESH_SECONDS if member in self.known else timeout)
        if member not in self.known:
            raise OSError(self.failures.setdefault(member, "no name server answers"))
        return self.known[member]

    def refresh(self, member: str) -> asyncio.Task[None] | None:
        """Begin a lookup unless one is running, and return it. An IP address needs none."""
        host, port = split_address(member)
        with contextlib.suppress(ValueError):
            ipaddress.ip_address(host)
            return None
        if member not in self._lookups:
            self._lookups[member] = asyncio.create_task(self._look_up(member, host, port))
        return self._lookups[member]

    async def close(self) -> None:
        """Stop waiting for the running lookups."""
        for lookup in self._lookups.values():
            lookup.cancel()
        await asyncio.gather(*self._lookups.values(), return_exceptions=True)

    async def _look_up(self, member: str, host: str, port: int) -> None:
        try:
            infos = await getaddrinfo(host, port)
            if not infos:
                raise OSError(f"{host} has no IP address")
            self.known[member] = list(dict.fromkeys(str(info[4][0]) for info in infos))
            self.failures.pop(member, None)
        except (OSError, UnicodeError, RuntimeError, MemoryError) as error:  # the last two: no thread could start
            self.failures[member] = str(error)
        finally:
            del self._lookups[member]
