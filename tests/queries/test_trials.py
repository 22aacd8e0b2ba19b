"""The trial of a query's plan computes no result twice, and hides no interruption."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import closing
from typing import Any
from unittest.mock import Mock

import pytest
from django.db import OperationalError, models
from django.db.models import Exists, Func, OuterRef
from django.db.utils import ConnectionHandler

from django_raftsqlite.backend.gateway import Gateway
from django_raftsqlite.backend.postgresql.probing import Trial
from django_raftsqlite.core.node.registry import close_nodes
from tests.support import setups

from .databases import as_default
from .declared import model_of

Page = model_of(
    {
        "live": models.BooleanField(db_index=True),
        "size": models.IntegerField(db_index=True),
        "text": models.TextField(),
        "parent": models.ForeignKey("self", models.DO_NOTHING, null=True, related_name="+"),
    }
)
score = Mock()
scored = Page.objects.annotate(score=Func("text", function="score", output_field=models.IntegerField()))


def register(registry: Any) -> None:
    registry.create_function("score", 1, score, deterministic=True)


@pytest.fixture(scope="module")
def here(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Any]:
    options = {**setups.POSTGRESQL, "functions": f"{__name__}.register"}
    settings = {"ENGINE": "django_raftsqlite", "NAME": tmp_path_factory.mktemp("trials") / "db", "OPTIONS": options}
    with closing(ConnectionHandler({"default": settings})["default"]) as connection, as_default(connection):
        with connection.schema_editor() as editor:
            editor.create_model(Page)
        Page.objects.bulk_create(Page(pk=n, live=n % 2, size=n, text=str(n), parent_id=n) for n in range(1, 251))
        yield connection
    close_nodes()


@pytest.mark.parametrize(
    "query",
    [
        lambda: scored.filter(live=True).order_by("-score")[:5],
        lambda: scored.filter(live=True, score__gt=1).values("pk"),
        lambda: scored.filter(live=True, pk=3, score__gt=0).values("pk"),
        lambda: scored.filter(live=True, size__range=(1, 50)).order_by("-score")[:5],
        lambda: scored.filter(parent__live=True).order_by("-score")[:5],
        lambda: scored.filter(live=True).order_by("size")[:5],
        lambda: scored.filter(Exists(Page.objects.filter(parent=OuterRef("pk"), size=7))),
    ],
)
@pytest.mark.usefixtures("here")
def test_a_small_query_computes_each_row_once(query: Any) -> None:
    texts: list[str] = []
    score.side_effect = lambda text: texts.append(text) or len(text)
    assert list(query())
    assert len(texts) == len(set(texts)) > 0


@pytest.mark.parametrize("kind", [RuntimeError, TimeoutError, KeyboardInterrupt])
def test_a_time_limit_during_a_trial_reaches_the_caller(here: Any, kind: type[BaseException]) -> None:
    def ring(_number: int, _frame: Any) -> None:
        raise kind

    score.side_effect = lambda _: signal.raise_signal(signal.SIGUSR1)
    before = signal.signal(signal.SIGUSR1, ring)
    try:
        with Gateway.behind(here).reading() as reader, pytest.raises(kind):
            Trial(reader, scored.filter(score=1).query.sql_with_params()).count(100)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert len(Page.objects.all()) == 250


@pytest.mark.usefixtures("here")
def test_the_query_reports_a_functions_own_error() -> None:
    score.side_effect = RuntimeError
    with pytest.raises(OperationalError, match="user-defined function"):
        list(scored.filter(parent__live=True, score=1))
