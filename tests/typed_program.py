"""An application as a type checker sees it. ``make lint`` checks this file with ``mypy --strict``; it is never run.

Each ``type: ignore`` marks a mistake that must be reported, because mypy fails on an ignore that is not needed.
"""

from __future__ import annotations

from typing import assert_type

from django.db import OperationalError
from django.db.models import Model

from django_raftsqlite import LockLost, Unavailable, node_status, reads, retry, session_token
from django_raftsqlite.changes import follow
from django_raftsqlite.keys import Entry, Namespace
from django_raftsqlite.locks import Held, lock


@retry(attempts=3, on=(Unavailable, LockLost))
@lock("stock")
@reads("leader")
def sell(product: int) -> str:
    return str(product)


@retry()
@lock("stock")
@reads("bounded", max_staleness=1.0)
async def count(product: int) -> int:
    return product


async def decorators_keep_the_signature() -> None:
    assert_type(sell(1), str)
    assert_type(await count(1), int)
    sell("one")  # type: ignore[arg-type]
    await count()  # type: ignore[call-arg]


async def blocks_give_typed_values() -> None:
    for attempt in retry():
        with attempt, lock("stock") as held, held.atomic(), reads(session=session_token()):
            assert_type(attempt.number, int)
            assert_type(held, Held)
    async for again in retry():
        async with lock("stock") as taken, reads("leader"):
            assert_type(again.number, int)
            assert_type(taken.token, int)


def results_and_errors_are_typed() -> OperationalError | None:
    try:
        assert_type(node_status()["leader"], str | None)
        assert_type(Namespace("settings").entry("mode"), Entry | None)
    except Unavailable as error:
        assert_type(error.reason, str)
        return error
    return None


def mistakes_are_reported() -> None:
    from django_raftsqlite import TransactionConflikt  # type: ignore[attr-defined]  # noqa: F401

    reads("newest")  # type: ignore[call-overload]
    retry(on="conflict")  # type: ignore[arg-type]
    lock("stock", wait="long")  # type: ignore[arg-type]
    node_status()["leeder"]  # type: ignore[typeddict-item]


def deleted_keys(model: type[Model]) -> list[int]:
    batches = follow("audit", model, timeout=0)
    return [change.key for batch in batches for change in batch.changes if change.operation == "delete"]
