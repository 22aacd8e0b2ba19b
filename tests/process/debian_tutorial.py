"""The tutorial on the real Debian hosts of :mod:`.debian_hosts`."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from .debian_hosts import DebianHosts, prepare
from .hosts import Failed
from .tutorial import TUTORIAL, Tutorial, blocks

DEPLOY = "sh machines/deploy.sh"
COMMIT = "git add --all; git -c user.name=owner -c user.email=owner@example.com commit --quiet --message release"


class DebianTutorial(Tutorial):
    version = " @ git+file://localhost/wheels/raftsqlite.git"
    pins = ""

    def install(self) -> None:
        script = blocks(TUTORIAL, "The project")[0].replace("# on Django 5.2, also", "")
        self.type(script.replace(" @ git+URL", self.version).replace("pip install", f"pip install {self.pins}"))

    def fails(self, script: str, pattern: str) -> str:
        with pytest.raises(Failed, match=f"(?s){pattern}") as caught:
            self.type(script)
        return str(caught.value)

    def releases(self) -> set[tuple[int, str]]:
        return {self.browser(f"{address}:8000").ask("/release/") for address in self.machines}


@pytest.fixture(scope="module")
def debian() -> Path:
    folder = Path(os.environ["RAFTSQLITE_DEBIAN"]).absolute()
    prepare(folder)
    return folder


@pytest.fixture
def site(tmp_path: Path, debian: Path) -> Iterator[DebianTutorial]:
    with closing(DebianHosts(tmp_path, debian)) as hosts, ExitStack() as stack:
        yield DebianTutorial(hosts, stack)
