"""Sphinx: ``make docs`` builds these pages, and fails at any warning."""

from __future__ import annotations

from importlib.metadata import version as version_of

import django
from django.conf import settings

settings.configure()  # autodoc imports modules that need Django's settings
django.setup()

project = "django-raftsqlite"
author = "the contributors"
project_copyright = "the contributors"
version = release = version_of("django-raftsqlite")

extensions = ["myst_parser", "sphinx.ext.autodoc"]
source_suffix = {".md": "markdown"}
exclude_patterns = ["_build"]

myst_heading_anchors = 3
myst_enable_extensions = ["colon_fence"]

autodoc_member_order = "bysource"
autodoc_typehints = "none"
autodoc_preserve_defaults = True
autodoc_inherit_docstrings = False
autodoc_default_options = {"no-value": True}
autodoc_mock_imports = ["channels", "health_check", "prometheus_client"]  # extras that `make docs` does not install
toc_object_entries_show_parents = "hide"

highlight_language = "text"

html_theme = "furo"
html_title = f"django-raftsqlite {release}"
html_static_path = ["_static"]
html_css_files = ["custom.css"]
html_copy_source = False
html_show_sphinx = False
