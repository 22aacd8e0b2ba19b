"""Sphinx: ``make docs`` builds these pages, and fails at any warning."""

from __future__ import annotations

import re
from importlib.metadata import version as version_of

from sphinx.application import Sphinx

project = "django-raftsqlite"
author = "the contributors"
project_copyright = "the contributors"
version = release = version_of("django-raftsqlite")

extensions = ["myst_parser"]
source_suffix = {".md": "markdown"}
exclude_patterns = ["_build"]

myst_heading_anchors = 3
myst_enable_extensions = ["colon_fence"]

highlight_language = "text"

html_theme = "furo"
html_title = f"django-raftsqlite {release}"
html_static_path = ["_static"]
html_css_files = ["custom.css"]
html_copy_source = False
html_show_sphinx = False


def add_directives(_app: Sphinx, name: str, source: list[str]) -> None:
    """Add the sidebar and the changelog, so that the pages themselves are plain Markdown in the repository."""
    # Sphinx cannot link to a page outside of docs/, so such a link becomes the file's name.
    source[0] = re.sub(r"\[([^]]+)\]\((?:\.\./)+([\w/]+/README\.md)[^)]*\)", r"\1 (`\2`)", source[0])
    if name == "changelog":
        source[0] = "```{include} ../CHANGELOG.md\n:relative-docs: docs/\n```\n"
    elif name == "index":
        introduction, *sections = source[0].split("\n## ")
        trees = []
        for section in sections:
            caption, _, links = section.partition("\n")
            pages = re.sub(r"- \[(.+)\]\((.+)\.md\)", r"\1 <\2>", links)
            trees.append(f"```{{toctree}}\n:caption: {caption}\n:maxdepth: 1\n{pages}```\n")
        source[0] = "\n".join([introduction, *trees])


def setup(app: Sphinx) -> None:
    """Register the hook above."""
    app.connect("source-read", add_directives)
