"""All of Django's own tests of cache backends, on ours; `test_slice.py` has those that do not sleep."""

from __future__ import annotations

from pathlib import Path

import pytest

from .environment import NoInterpreter
from .suite import FOLLOWER, ONE_NODE, Way, run_django
from .verdict import Baseline


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("way", [ONE_NODE, FOLLOWER], ids=["one node", "follower"])
def test_the_cache_is_one_as_django_wants_it(tmp_path: Path, way: Way) -> None:
    output = tmp_path / "output"
    # Django's own label has the models of its `cache` installed.
    labels = ["cache.tests.CacheHandlerTest", "raftsuite.cache_tests"]
    try:
        report = run_django(Baseline.read("5.2").about["django"], way, labels, output=output)
    except NoInterpreter as missing:
        pytest.skip(str(missing))
    assert (report["failures"], report["errors"]) == ([], []), output.read_text()[-5000:]
    assert report["ran"] > 50
    assert report["compared"] or way is ONE_NODE
