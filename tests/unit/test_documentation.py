"""What the documentation names is there, and what is there is documented: commands, options, settings, checks."""

from __future__ import annotations

import argparse
import ast
import importlib.util
import re
import shlex
from collections.abc import Iterator
from dataclasses import fields
from fnmatch import fnmatchcase
from functools import cache
from pathlib import Path
from types import ModuleType

import pytest
from django.conf import settings
from django.core.management.base import CommandError

from django_raftsqlite.backend.configuration import archive, given
from django_raftsqlite.backend.configuration.values import DEFAULTS
from django_raftsqlite.core.node.api import TLSFiles
from django_raftsqlite.core.sqlite.sql import pragmas
from django_raftsqlite.management.commands import raft, runcluster

ROOT = Path(__file__).parents[2]
TESTS = ROOT / "tests"
NAMED = re.compile(r"`(?:tests/)?([\w/]*test_[\w*]+(?:\.py)?)`")


@cache
def written() -> set[str]:
    """The names of all test functions."""
    definition = re.compile(r"^ *(?:async )?def (test_\w+)", re.MULTILINE)
    return {name for path in TESTS.rglob("test_*.py") for name in definition.findall(path.read_text())}


@pytest.mark.parametrize("page", ["cluster/README.md", "README.md", "simulation/README.md"])
def test_every_test_that_a_page_names_exists(page: str) -> None:
    functions = written()
    files = {str(path.relative_to(TESTS)) for path in TESTS.rglob("test_*.py")}
    named = NAMED.findall((TESTS / page).read_text())
    assert len(named) > 20
    missing = [
        name
        for name in named
        if not (
            any(fnmatchcase(file, name) or fnmatchcase(file, f"*/{name}") for file in files)
            if name.endswith(".py")
            else any(fnmatchcase(function, name) for function in functions)
        )
    ]
    assert not missing


READMES = [
    path for folder in ("benchmarks", "deploy", "tests") for path in sorted((ROOT / folder).rglob("README.md"))
]
PAGES = [
    path.relative_to(ROOT).as_posix()
    for path in [*sorted(ROOT.glob("*.md")), *sorted((ROOT / "docs").rglob("*.md")), *READMES]
    if path.name not in {"CHANGELOG.md", "changelog.md"}
]
OURS = ("benchmarks", "deploy", "django_raftsqlite", "docs", "testproject", "tests")
OF_A_PROJECT = {"gunicorn.conf.py", "manage.py", "settings.py", "site1/settings.py", "urls.py"} | {
    f"shop/{name}.py" for name in ("settings", "tasks", "urls")
}
"""Files that the documentation names, and that its readers have or write."""


def files_named(text: str) -> set[str]:
    """The names of our source and test files, and of anything in a folder of ours, that stand between backticks."""
    return {
        name
        for name in re.findall(r"`([\w./*-]+)`", text)
        if (name.endswith(".py") and name not in OF_A_PROJECT) or ("/" in name and name.split("/")[0] in OURS)
    }


def is_there(name: str) -> bool:
    """Whether a page may call a file so: by its path from the top, or in the package.

    Tests may go by their file's name alone.
    """
    folders = [ROOT, ROOT / "django_raftsqlite", ROOT / "docs", TESTS / "django_suite" / "overlay"]
    return any(any(folder.glob(name)) for folder in folders) or (name.startswith("test_") and any(TESTS.rglob(name)))


@pytest.mark.parametrize("page", PAGES)
def test_every_file_that_a_page_names_is_there(page: str) -> None:
    named = files_named((ROOT / page).read_text())
    assert sorted(name for name in named if not is_there(name)) == []


def test_the_names_of_files_are_found() -> None:
    """The rule would say nothing about pages in which it finds none."""
    assert len(files_named("".join(path.read_text() for path in (ROOT / "docs" / "design").glob("*.md")))) > 20
    assert len(files_named((TESTS / "README.md").read_text())) > 20
    assert files_named("`node/gone.py`, `tests/gone/`, `manage.py`, `raft/status`") == {"node/gone.py", "tests/gone/"}
    assert not is_there("node/gone.py")


def is_meant(reference: str, sources: dict[str, str]) -> bool:
    """Whether a module, by the end of its name, has what a docstring calls ``~.module.Name``."""
    parts = reference.strip(".").split(".")
    return any(
        f".{module}".endswith("." + ".".join(parts[:cut]))
        and set(parts[cut : cut + 1]) <= set(re.findall(r"\w+", text))
        for cut in range(1, len(parts) + 1)
        for module, text in sources.items()
    )


def test_every_cross_reference_in_the_source_names_something_that_is_there() -> None:
    package = ROOT / "django_raftsqlite"
    sources = {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path.read_text()
        for path in package.rglob("*.py")
    }
    named = {
        (module, reference)
        for module, text in sources.items()
        for reference in re.findall(r":\w+:`~((?:django_raftsqlite)?\.[\w.]+)`", text)
    }
    assert len(named) > 20
    assert {(module, reference) for module, reference in named if not is_meant(reference, sources)} == set()


CORE_FOLDERS = [
    str(path.parent.relative_to(ROOT / "django_raftsqlite"))
    for layer in ("core/driver", "core/node", "core/raft", "core/sqlite")
    for path in sorted((ROOT / "django_raftsqlite" / layer).rglob("__init__.py"))
]


@pytest.mark.parametrize("folder", [".", "backend", "core", "ops", *CORE_FOLDERS])
def test_the_map_of_a_folder_names_everything_in_it(folder: str) -> None:
    package = ROOT / "django_raftsqlite" / folder
    there = {path.stem for path in package.glob("*.py")} | {path.parent.name for path in package.glob("*/*.py")}
    drawn = ast.get_docstring(ast.parse((package / "__init__.py").read_text()))
    assert there - {"__init__"} - set(re.findall(r"\w+", drawn or "")) == set()


def test_every_guarantee_has_a_test() -> None:
    promised = re.findall(r"^- \*\*(G\d+)\.", (ROOT / "docs" / "guarantees.md").read_text(), re.MULTILINE)
    tested = re.findall(r"^\| (G\d+) \|(.*)", (TESTS / "README.md").read_text(), re.MULTILINE)
    assert len(promised) >= 19
    assert [number for number, tests in tested if NAMED.search(tests)] == promised


def prose(path: Path) -> str:
    """Return a page without its blocks of code."""
    return re.sub(r"^ *```.*?^ *```", "", path.read_text(), flags=re.MULTILINE | re.DOTALL)


@cache
def anchors(path: Path) -> set[str]:
    """Return the anchors that a repository's web view gives to the headings of a page."""
    headings = re.findall(r"^#+ (.*)", prose(path), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}


def test_every_link_leads_to_a_file_and_a_heading_in_the_repository() -> None:
    broken = []
    for page in [*PAGES, "CHANGELOG.md", "docs/changelog.md"]:
        for file, anchor in re.findall(r"\]\((?!https?:)([^)#]*)#?([^)]*)\)", prose(ROOT / page)):
            target = ((ROOT / page).parent / file).resolve() if file else ROOT / page
            if not target.exists() or (anchor and anchor not in anchors(target)):
                broken.append(f"{page}: {file}#{anchor}")
    assert broken == []


def mentioned(text: str) -> set[str]:
    """Return each page that a text names by its path, with the anchor or the quoted heading that it gives."""
    found = set(re.findall(r"(?<![\w/])docs/[\w/-]+(?:\.md)?(?:#[\w-]+)?", text))
    headings = re.findall(r'"([^"\n]+)" in (docs/[\w/-]+\.md)', text)
    return found | {f"{page}#{heading.lower().replace(' ', '-')}" for heading, page in headings}


def leads_somewhere(link: str) -> bool:
    file, _, anchor = link.partition("#")
    return (ROOT / file).is_file() and (not anchor or anchor in anchors(ROOT / file))


@pytest.mark.slow
def test_every_page_that_a_message_a_check_or_a_comment_names_exists_with_its_heading() -> None:
    links: set[str] = set()
    for path in (*(ROOT / "django_raftsqlite").rglob("*"), *(ROOT / "deploy").rglob("*")):
        if path.is_file() and path.suffix != ".pyc":
            text = path.read_text(errors="replace")
            # A message may be split over several lines of source.
            links |= mentioned("\n".join([text, *texts(text)]) if path.suffix == ".py" and "docs/" in text else text)
    assert {"docs/runbook.md#no-quorum", "docs/runbook.md#a-node-is-suspect", "docs/functions.md"} <= links
    assert sorted(link for link in links if not leads_somewhere(link)) == []


RELEASED_LINKS = """
    cache.md channels.md checks.md commands.md files.md functions.md jobs.md keys.md postgresql.md
    runbook.md#a-node-is-suspect runbook.md#no-quorum runbook.md#two-histories
"""


@pytest.mark.parametrize("link", RELEASED_LINKS.split())
def test_the_pages_that_the_messages_of_earlier_releases_name_stay(link: str) -> None:
    assert leads_somewhere(f"docs/{link}")


def test_a_link_to_a_missing_page_or_heading_is_noticed() -> None:
    links = mentioned('see "No such part" in docs/cache.md, docs/gone.md or https://example.org/docs/15/a.html')
    assert links == {"docs/cache.md", "docs/cache.md#no-such-part", "docs/gone.md"}
    assert [link for link in links if leads_somewhere(link)] == ["docs/cache.md"]


def test_no_page_shows_a_directive_in_place_of_its_content() -> None:
    """A repository's web view does not run Sphinx. conf.py adds the directives that the built manual needs."""
    directive = re.compile(r"```\{[\w-]+\}(?!\n:hidden:)")
    assert [page for page in [*PAGES, "docs/changelog.md"] if directive.search((ROOT / page).read_text())] == []


def test_the_decisions_keep_the_numbers_by_which_the_code_cites_them() -> None:
    numbers = re.findall(r"^## (\d+)\. ", (ROOT / "docs/design/decisions.md").read_text(), re.MULTILINE)
    assert numbers == [str(number) for number in range(1, len(numbers) + 1)]
    sources = "".join(path.read_text() for path in (ROOT / "django_raftsqlite").rglob("*.py"))
    assert {"11", "13"} <= set(re.findall(r"ADR (\d+)", sources)) <= set(numbers)


COMMANDS = {"raft": raft.Command, "runcluster": runcluster.Command}
WITH_COMMANDS = sorted(
    path.relative_to(ROOT).as_posix()
    for path in [*(ROOT / "docs").glob("*.md"), ROOT / "deploy" / "README.md"]
    if path.name not in {"commands.md"} and re.search(r"(manage\.py|shop-manage) r", path.read_text())
)


def generator(name: str) -> ModuleType:
    """Import a script of docs/, which is in no package."""
    spec = importlib.util.spec_from_file_location(name, ROOT / "docs" / f"{name}.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def arguments(parser: argparse.ArgumentParser, name: str) -> Iterator[tuple[str, argparse.Action]]:
    """Each argument that ``--help`` shows, of the command and of all below it, with the command's name."""
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            for verb, below in action.choices.items():
                yield from arguments(below, f"{name} {verb}")
        elif action.help != argparse.SUPPRESS:
            yield name, action


def rows(page: str, heading: str) -> set[str]:
    """The names in the first column of the tables below a heading."""
    _, _, below = (ROOT / "docs" / page).read_text().partition(f"\n## {heading}\n")
    assert below
    firsts = [line.split("|")[1] for line in below.partition("\n## ")[0].splitlines() if line.startswith("| `")]
    return {name for first in firsts for name in re.findall(r"`([^`]+)`", first)}


def test_the_page_of_commands_is_what_the_commands_say() -> None:
    module = generator("generate_commands")
    assert module.PAGE.read_text() == module.page(), "run `make docs`, and commit docs/commands.md"
    assert "%(" not in module.page(), "a default that --help fills in"


def test_every_argument_of_every_command_is_explained_and_on_the_page() -> None:
    page = (ROOT / "docs" / "commands.md").read_text()
    seen = 0
    for command, made in COMMANDS.items():
        for name, action in arguments(made().create_parser("manage.py", command), command):
            assert action.help, f"manage.py {name}: {action.dest} has no help"
            if action.dest in {"help", "version"} or name == command == "raft":
                continue
            seen += 1
            if command != name:
                section = page.partition(f"### {' '.join(name.split()[:2])}\n")[2].partition("\n#")[0]
                (usage,) = re.findall(rf"^manage\.py {name} .*", section, re.MULTILINE)
                for option in action.option_strings[-1:] or [action.metavar]:
                    assert str(option) in usage, f"{name}: {option}"
                    assert f"- `{option}" in section + page.partition("\n## ")[0], f"{name}: {option}"
    assert seen > 40


def test_every_option_is_in_the_reference_of_settings_and_no_other() -> None:
    assert rows("settings.md", "OPTIONS") == set(given.OPTIONS)


def test_the_defaults_in_the_reference_are_those_of_the_code() -> None:
    options = (ROOT / "docs" / "settings.md").read_text().partition("## Members from DNS")[0]
    written: dict[str, object] = {}
    for line in options.splitlines():
        if line.startswith("| `"):
            names, values = (re.findall(r"`([^`]+)`", cell) for cell in line.split("|")[1:3])
            pairs = [(name, value) for name, value in zip(names, values, strict=False) if name in DEFAULTS]
            written |= {name: ast.literal_eval(value) for name, value in pairs if name != "peers"}
    assert len(written) > 12
    assert written == {name: DEFAULTS[name] for name in written}


@pytest.mark.parametrize("keys", [archive.KEYS, tuple(field.name for field in fields(TLSFiles))])
def test_the_keys_of_options_that_have_keys_are_in_the_reference(keys: tuple[str, ...]) -> None:
    page = (ROOT / "docs" / "settings.md").read_text()
    assert [key for key in keys if f'`"{key}"`' not in page] == []


def test_every_setting_of_the_project_that_is_read_is_in_the_reference_and_no_other() -> None:
    read: set[str] = set()
    for path in (ROOT / "django_raftsqlite").rglob("*.py"):
        if "RAFTSQLITE" not in (source := path.read_text()):
            continue
        for node in ast.walk(ast.parse(source)):
            if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id == "settings":
                read.add(node.attr)
            elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name) and node.func.id == "getattr":
                of, name = node.args[:2]
                if isinstance(of, ast.Name) and of.id == "settings" and isinstance(name, ast.Constant):
                    read.add(str(name.value))
    ours = {name for name in read if name.startswith("RAFTSQLITE")}
    assert ours
    assert rows("settings.md", "Settings of the project") == ours


def test_every_system_check_is_on_its_page_and_no_other() -> None:
    found: set[str] = set()
    for path in (ROOT / "django_raftsqlite").rglob("*.py"):
        found |= set(re.findall(r"\b[EW]0\d\d\b", path.read_text()))
    page = (ROOT / "docs" / "checks.md").read_text()
    assert found == set(re.findall(r"^\| `raftsqlite\.([EW]\d{3})`", page, re.MULTILINE))


def test_the_table_of_pragmas_is_that_of_the_code() -> None:
    section = (ROOT / "docs" / "compatibility.md").read_text().partition("## PRAGMAs")[2].partition("\n## ")[0]
    table = [set(re.findall(r"`(\w+)`", line)) for line in section.splitlines() if line.startswith("|")][2:]
    fixed = {name for name in pragmas.NODE_OWNED if pragmas.rule(name, "1") is pragmas.Rule.IF_SO_ALREADY}
    kinds = (pragmas.READS, pragmas.STATE, pragmas.REPLICATED, pragmas.HARMLESS, pragmas.IGNORED, fixed)
    assert table == [set(kind) for kind in kinds]


def sidebar() -> list[tuple[str, list[tuple[str, str]]]]:
    """Return each caption of the sidebar, with the labels and names of its pages."""
    _, *sections = (ROOT / "docs" / "index.md").read_text().split("\n## ")
    return [(section.partition("\n")[0], re.findall(r"\[(.+)\]\((.+)\.md\)", section)) for section in sections]


def test_the_sidebar_has_every_page() -> None:
    shown = {page for _, pages in sidebar() for _, page in pages}
    assert {path.stem for path in (ROOT / "docs").glob("*.md")} - shown == {"index"}


def texts(source: str) -> Iterator[str]:
    """Yield the strings of a module, except for docstrings. Each field of an f-string becomes "…"."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.JoinedStr):
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else "…" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
            yield node.value


def is_quoted(message: str, lines: str) -> bool:
    """Return whether one of the lines contains a message, in which "…" stands for any text."""
    return re.search(".*".join(map(re.escape, message.strip("…").split("…"))), lines) is not None


@pytest.mark.slow
def test_every_message_in_the_index_of_errors_is_in_the_source() -> None:
    page = (ROOT / "docs" / "errors.md").read_text()
    quoted = re.findall(r"^\| `([^`]+)` \|", page, re.MULTILINE)
    assert len(quoted) == len(re.findall(r"^\| (?!message )", page, re.MULTILINE)) > 0
    sources = (path.read_text() for path in (ROOT / "django_raftsqlite").rglob("*.py"))
    lines = "\n".join(text for source in sources for text in texts(source))
    assert [message for message in quoted if not is_quoted(message, lines)] == []


def test_a_message_is_not_found_in_a_docstring_or_across_two_strings() -> None:
    lines = "\n".join(texts('"no leader"\nraise Error(f"the lock {name} " "is lost", "for good")'))
    assert is_quoted("the lock … is lost", lines)
    assert not is_quoted("no leader", lines)
    assert not is_quoted("is lost…for good", lines)


def test_the_api_reference_is_what_the_docstrings_say() -> None:
    module = generator("generate_api")
    assert module.PAGE.read_text() == module.page(), "run `make docs`, and commit docs/api.md"
    assert not re.search(r":\w+:`|::$|^:\w+.*:", module.page(), re.MULTILINE), "markup that is not Markdown"


def test_the_list_of_metrics_is_what_the_metrics_say() -> None:
    module = generator("generate_metrics")
    assert module.PAGE.read_text() == module.page(), "run `make docs`, and commit docs/metric-list.md"


def test_a_docstring_becomes_markdown() -> None:
    docstring = (
        "Use ``a`` with :class:`~.b.C` or :func:`d`::\n\n    if a:\n        d()\n\n    e()\n\n``f``\n    Text."
    )
    expected = "Use `a` with `C` or `d`:\n\n```python\nif a:\n    d()\n\ne()\n```\n\n- `f`: Text."
    assert generator("generate_api").markdown(docstring) == expected


def said(page: str) -> Iterator[list[str]]:
    """The words after ``manage.py`` of each command of ours in the page's blocks of code, without comments."""
    for block in re.findall(r"```\w*\n(.*?)```", (ROOT / page).read_text(), re.DOTALL):
        for line in block.replace("\\\n", " ").splitlines():
            match = re.search(
                r"(?:manage\.py|shop-manage) ((?:raft|runcluster)\b.*)",
                line.partition("  #")[0].partition("    # ")[0],
            )
            if match:
                yield shlex.split(match[1], comments=True)


@pytest.mark.slow
@pytest.mark.parametrize("page", ["README.md", *WITH_COMMANDS])
def test_every_command_of_ours_that_a_page_shows_exists_with_its_options(page: str) -> None:
    if not settings.configured:  # a moment is parsed in TIME_ZONE, and this file may run alone
        settings.configure()
    for words in said(page):
        parser = COMMANDS[words[0]]().create_parser("manage.py", words[0])
        try:
            parser.parse_args(words[1:])
        except (CommandError, SystemExit) as error:
            pytest.fail(f"{page}: manage.py {shlex.join(words)}: {error}")


def test_the_runbook_has_a_command_for_each_of_its_steps() -> None:
    assert len([*said("docs/runbook.md"), *said("docs/members.md")]) > 30
