"""Searches that match nothing, that ignore accents, or that run in a migration."""

from __future__ import annotations

from typing import Any

import pytest
from django.contrib.postgres.indexes import GinIndex, OpClass
from django.contrib.postgres.lookups import Unaccent
from django.contrib.postgres.search import SearchQuery
from django.db import migrations, models
from django.db.models import Q
from django.db.models.functions import Upper

from .indexed import compare, document_model, model_with
from .posts import created, migrate, node, posts, uses_index
from .python_calls import python_calls

__all__ = ["node", "posts"]

pytestmark = pytest.mark.usefixtures("node")


def test_a_search_that_can_match_nothing_tests_no_row() -> None:
    values = ({"title": f"the word{n}", "tags": ["a"], "vector": "a"} for n in range(50))
    rows = created(document_model(models.AutoField(primary_key=True)), values)
    stop_word = SearchQuery("the", config="english")
    for condition in (
        *(Q(title__search=SearchQuery(text, config="english")) for text in ("the", "?", "", None)),
        *(
            Q(title__search=query)
            for query in (~stop_word, stop_word | stop_word, "", SearchQuery("", config="simple"))
        ),
        *(Q((f"title__trigram_{kind}similar", "?")) for kind in ("", "word_", "strict_word_")),
        Q(title__unaccent__trigram_similar=""),
    ):
        assert compare(rows, condition) == []
        assert compare(rows, condition | Q(pk=3)) == [3]
        assert python_calls(rows.filter(condition).count) == 0, condition


@pytest.mark.parametrize("lookup", ["icontains", "istartswith", "trigram_word_similar"])
@pytest.mark.parametrize("text", ["Zoe Aeneas", "ZOË Æneas"])
def test_a_trigram_index_on_unaccent_serves_its_lookups(lookup: str, text: str) -> None:
    index = GinIndex(OpClass(Upper(Unaccent("name")), "gin_trgm_ops"), name="plain")
    names = ({"name": name} for name in ("Zoë Æneas", *(f"Renée {n}" for n in range(100))))
    rows, condition = (
        created(model_with("Person", {"name": models.TextField()}, index), names),
        Q((f"name__unaccent__{lookup}", text)),
    )
    assert uses_index(rows.filter(condition))
    assert compare(rows, condition) == [1]


def test_a_search_works_in_the_migration_that_renames_the_primary_key(posts: Any) -> None:
    def retag(apps: Any, _editor: Any) -> None:
        assert apps.get_model("indexed", "Post").objects.filter(tags__contains=["t5"]).update(tags=["five"]) == 1

    rows = migrate(posts.model, migrations.RenameField("Post", "id", "number"), migrations.RunPython(retag))
    assert rows.get(tags__contains=["five"]).number == 5
