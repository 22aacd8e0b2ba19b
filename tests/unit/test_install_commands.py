"""The package is not on PyPI, where a stranger could register its name. So nothing tells users to get it there."""

import re

import pytest

from tests.support.pages import DOCS

NAME = r"django[-_.]raftsqlite"
BY_NAME = re.compile(
    rf"(?:(?:pip3?|pipx) install|(?:uv|poetry) add)[^`\n]*?[ '\"]{NAME}(?![\w/\[-]| @ )|{NAME}\[[\w,-]+\](?! @ )"
)


@pytest.mark.parametrize("ours", ["django-raftsqlite", "-U django_raftsqlite==0.5", "x 'django-raftsqlite[certs]'"])
def test_an_installation_by_name_is_recognized(ours):
    assert BY_NAME.search(f"venv/bin/pip install {ours}")


def test_no_page_and_no_message_installs_the_package_by_its_name():
    root = DOCS.parent
    paths = [root / "README.md", *DOCS.rglob("*.md"), *root.glob("django_raftsqlite/**/*"), *root.glob("deploy/**/*")]
    texts = {path: path.read_text(errors="replace") for path in paths if path.is_file() and path.suffix != ".pyc"}
    assert {path: found for path, text in texts.items() if (found := BY_NAME.findall(text))} == {}
