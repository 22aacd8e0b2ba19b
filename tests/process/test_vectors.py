"""The manual's recipe for vectors, in a project with three nodes."""

from __future__ import annotations

from tests.support.pages import blocks
from tests.support.ports import free_ports
from tests.support.sites import Site

SETTINGS = """
SECRET_KEY = "x"
INSTALLED_APPS = ["django_raftsqlite", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
OPTIONS = {"peers": PEERS, "secret": "s" * 16, "functions": "shop.sql.register", "reads": "leader", "timeout": 60}
DATABASES = {
    alias: {"ENGINE": "django_raftsqlite", "NAME": f"{alias}.sqlite3", "OPTIONS": {**OPTIONS, "node": node}}
    for alias, node in zip(["default", "second", "third"], PEERS)
}
"""

SITE = """
import django, numpy, pytest
django.setup()
from django.core.management import call_command
from django.db import IntegrityError, NotSupportedError, connections, transaction
from django_raftsqlite import node_status
from shop.models import DIMENSIONS, Article, nearest, serialize_float32

for alias in connections:
    node_status(alias)
call_command("makemigrations", "shop")
call_command("migrate")
random = numpy.random.default_rng(1)
vectors = random.normal(size=(500, DIMENSIONS)).astype("float32")
Article.objects.bulk_create(Article(pk=pk, embedding=serialize_float32(each)) for pk, each in enumerate(vectors, 1))
Article.objects.bulk_create([Article(), Article(embedding=serialize_float32([0] * DIMENSIONS))])
with pytest.raises(IntegrityError):
    Article.objects.create(embedding=serialize_float32([1, 2]))

for alias in connections:
    articles, wanted = Article.objects.using(alias), random.normal(size=DIMENSIONS)
    distances = 1 - vectors @ wanted / numpy.linalg.norm(vectors, axis=1) / numpy.linalg.norm(wanted)
    expected = [(int(row) + 1, pytest.approx(distances[row], abs=1e-5)) for row in distances.argsort()[:10]]
    assert [(each.pk, each.distance) for each in nearest(articles, wanted)] == expected
    with transaction.atomic(alias):
        articles.create()
        assert [(each.pk, each.distance) for each in nearest(articles, wanted)] == expected
    with pytest.raises(NotSupportedError, match="vec_distance_cosine"):
        articles.filter(pk__in=nearest(articles, wanted).values("pk")).update(embedding=None)
    with pytest.raises(NotSupportedError, match="module vec0"):
        connections[alias].cursor().execute("CREATE VIRTUAL TABLE near USING vec0(embedding float[4])")
    print("compared", alias)
"""


def test_every_node_finds_the_same_ten_nearest_rows_as_numpy(tmp_path):
    *_, registrar, models = blocks("functions.md", "python")
    peers = [f"127.0.0.1:{port}" for port in free_ports(3)]
    files = {"shop/__init__.py": "", "shop/sql.py": registrar, "shop/models.py": models}
    site = Site(tmp_path, files={**files, "settings.py": f"PEERS = {peers}{SETTINGS}"})
    assert site.run("-c", SITE).count("compared") == 3
