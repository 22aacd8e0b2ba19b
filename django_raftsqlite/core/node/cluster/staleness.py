"""An upper bound on the age of this node's state, from the leader's commit index and this node's own clock."""

from __future__ import annotations

import threading
from collections import deque
from math import inf

from ...common.clock import boottime
from ..threads import Applied

KEPT = 64
REFRESH_SHARE = 0.5
"""The fraction of a reader's staleness limit after which the node requests the leader's commit index again.

Asking early lets the answer arrive before the limit is reached.
"""


class Staleness:
    """A tracker of how far, in seconds, this node's data may be behind the cluster's.

    The node records the time at which it requests the leader's commit index (ReadIndex). Once the node has applied
    that index, the state contains every write that was acknowledged before the request. No other machine's clock is
    used.

    One request is in flight at a time. Only the loop thread calls :meth:`request_sent` and :meth:`answered`; any
    thread may call :meth:`age`. Invariant: among the answers not yet applied, a later answer belongs to a later
    request and has a higher index. At most ``KEPT`` answers are stored, since a node that applies slowly may keep
    sending requests for a long time.
    """

    def __init__(self, applied: Applied) -> None:
        self._applied = applied
        self._mutex = threading.Lock()
        self._requested = -inf
        self._answers: deque[tuple[int, float]] = deque()
        self._as_of = -inf

    def request_sent(self) -> None:
        """Record the time of a request for the commit index. Call this just before the request is sent."""
        self._requested = boottime()

    def answered(self, index: int) -> None:
        """Record the leader's answer to the latest request: the commit index ``index``, confirmed by a quorum."""
        with self._mutex:
            answers = self._answers
            while answers and answers[-1][0] >= index:
                answers.pop()
            if len(answers) == KEPT:
                answers.pop()
            answers.append((index, self._requested))

    def age(self) -> float:
        """Return the most seconds by which this node's data can be out of date, or infinity if that is unknown.

        This node has applied every write that was committed longer ago than that.
        """
        with self._mutex:
            applied = self._applied.index
            while self._answers and self._answers[0][0] <= applied:
                self._as_of = self._answers.popleft()[1]
            return boottime() - self._as_of
