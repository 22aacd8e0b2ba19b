"""The conditions under which a node refuses requests: failed, stopped, suspect or stuck."""

from __future__ import annotations

from collections.abc import Callable


class RequestRefused(Exception):
    """The refusal of a request, by the leader or by this node. ``reason`` is one of the following.

    - "locked", "slow", "full", "conflict" or "revoked": the leader refused, and the request is certainly not in the
      log.
    - "row locks": the leader refused a direct write in the same way, because it could reach rows that a transaction
      has locked.
    - "stuck" or "ended": this node refused the request before sending, in the second case because its transaction was
      ended.
    - "failed", "suspect" or "stopped": this node refused the request, which may already have been sent and may
      therefore be in the log.
    """

    def __init__(self, reason: str, text: str) -> None:
        super().__init__(text)
        self.reason = reason


class Health:
    """This node's health, as the loop thread knows it. Only that thread changes this object.

    ``failed``, ``stopped``, ``suspect`` and ``stuck`` each hold an explanation, or None. When one of these conditions
    begins, ``on_refusal`` is called with the condition's name and the explanation.
    """

    def __init__(self) -> None:
        self.failed: str | None = None
        self.stopped: str | None = None
        self.suspect: str | None = None
        self.stuck: str | None = None
        self.stuck_at = 0
        self.on_refusal: Callable[[str, str], None] = lambda _condition, _reason: None

    def fail(self, reason: str) -> None:
        """Refuse all pending and future requests, because this node has failed."""
        self.failed = reason
        self.on_refusal("failed", reason)

    def distrust(self, reason: str) -> None:
        """Refuse all pending and new requests, because this node's database file may have the wrong content.

        The refusal lasts until :meth:`trust` is called. The node may continue to lead.
        """
        self.suspect = reason
        self.on_refusal("suspect", reason)

    def trust(self) -> None:
        """Accept requests again, because this node's file has been replaced by a healthy member's copy."""
        self.suspect = None

    def set_stuck(self, reason: str | None, index: int = 0) -> None:
        """Record that this node cannot apply the entry ``index``, or, if ``reason`` is None, that it has recovered.

        A stuck node refuses new requests, and also those pending requests that were certainly never sent. A request
        that was already sent may be in the log, and so may keep waiting until the node recovers.
        """
        begins = self.stuck is None and reason is not None
        self.stuck = reason
        self.stuck_at = index
        if begins:
            self.on_refusal("stuck", str(reason))

    def stop(self, reason: str) -> None:
        """Refuse all waiting callers, because another process will host the node. Sent requests may still commit."""
        self.stopped = reason
        self.on_refusal("stopped", reason)

    def refusal(self) -> RequestRefused | None:
        """Return the error with which this node currently refuses all new requests, or None if it accepts them."""
        if self.failed is not None:
            return RequestRefused("failed", self.failed)
        if self.stopped is not None:
            return RequestRefused("stopped", self.stopped)
        if self.suspect is not None:
            return RequestRefused("suspect", self.suspect)
        return None if self.stuck is None else RequestRefused("stuck", self.stuck)
