"""Writes ``commands.md`` from the commands' own arguments: ``python docs/generate_commands.py`` (``make docs`` does).

What a command is for is written in its ``help``, so that ``--help`` and the page cannot differ. The rare cases of
some verbs stand in the docstrings of their modules.
"""

from __future__ import annotations

from argparse import SUPPRESS, Action, ArgumentParser, BooleanOptionalAction, HelpFormatter, _SubParsersAction
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from django.core.management.base import BaseCommand

from django_raftsqlite.management.commands import raft, runcluster

PAGE = Path(__file__).with_name("commands.md")

HEAD = """# Commands

<!-- Written by generate_commands.py from the commands themselves. -->

They need `"django_raftsqlite"` in `INSTALLED_APPS`. Django's `--traceback`, `--verbosity`, `--no-color` and
`--force-color` stand before the verb of `manage.py raft`.

These options mean the same wherever a usage line shows them:

- `--database ALIAS`: a key of `DATABASES`; default: default
- `--format {table,json}`: the format of the output; default: table
- `--timeout SECONDS`: how long to wait for any one step; the usage line shows the default
- `--no-input`: do not ask for confirmation
"""

COMMON = {"database", "format", "timeout", "yes"}
"""The options that HEAD explains."""
AS_IN_HEAD = ("how long any one step may take;", "do not ask for confirmation")
DETAILED = {"copy", "files", "once", "only", "worker"}
"""The verbs whose module's docstring is written for users, from its second paragraph on."""


def page() -> str:
    """The text of the page."""
    parts = [HEAD, *_command("raft", raft.Command()), *_command("runcluster", runcluster.Command())]
    return "\n".join(parts)


def _command(name: str, command: BaseCommand) -> Iterator[str]:
    parser = command.create_parser("manage.py", name)
    yield f"## {name}\n\n{command.help}\n"
    verbs = list(_verbs(parser))
    if not verbs:
        general = {action.dest for action in BaseCommand().create_parser("manage.py", name)._actions}
        yield from _section({name: parser}, general)
    for verb, text, below in verbs:
        yield f"### {name} {verb}\n\n{_sentence(text)}\n"
        actions = list(_verbs(below))
        parsers = {f"{name} {verb} {action}": each for action, _, each in actions} or {f"{name} {verb}": below}
        yield from _section(parsers, {"help"}, [f"- `{action}`: {told}" for action, told, _ in actions])
        if verb in DETAILED:
            yield (raft.VERBS[verb].__doc__ or "").partition("\n\n")[2].replace("``", "`")


def _verbs(parser: ArgumentParser) -> Iterator[tuple[str, str, ArgumentParser]]:
    """Yield the name, the help and the parser of each subcommand."""
    for action in parser._actions:
        if isinstance(action, _SubParsersAction):
            for choice in action._choices_actions:
                yield choice.dest, choice.help or "", action.choices[choice.dest]


def _section(parsers: Mapping[str, ArgumentParser], without: set[str], first: Sequence[str] = ()) -> Iterator[str]:
    """Yield a usage line for each command, and one list that explains each of their arguments once."""
    usages = []
    users: dict[tuple[str, str], list[str]] = {}
    for name, parser in parsers.items():
        shown = [action for action in parser._actions if action.dest not in without and action.help != SUPPRESS]
        shown.sort(key=lambda action: (_is_command(action), bool(action.option_strings)))
        usages.append(parser.usage or " ".join([f"manage.py {name}", *map(_usage, shown)]))
        for action in shown:
            told = HelpFormatter(parser.prog)._expand_help(action)
            if action.dest not in COMMON or not told.startswith(("default: ", "how long to wait; ", *AS_IN_HEAD)):
                users.setdefault((_name(action), told), []).append(name.split()[-1])
    meanings = Counter(argument for argument, _ in users)
    lines = [
        f"- `{argument}`" + (f" ({', '.join(names)})" if meanings[argument] > 1 else "") + f": {told}"
        for (argument, told), names in users.items()
    ]
    yield "\n".join(["```", *usages, "```", ""])
    if first or lines:
        yield "\n".join([*first, *lines, ""])


def _is_command(action: Action) -> bool:
    """Return whether the argument is another program's command line, which takes all options that follow it."""
    return not action.option_strings and action.metavar == "COMMAND"


def _usage(action: Action) -> str:
    if action.dest == "timeout":
        return f"[--timeout {action.default:g}]"
    if _is_command(action):
        return "[-- COMMAND ...]"
    needed = action.required if action.option_strings else action.nargs not in {"?", "*"}
    return _name(action) if needed else f"[{_name(action)}]"


def _name(action: Action) -> str:
    value = action.metavar or (f"{{{','.join(map(str, action.choices))}}}" if action.choices else action.dest.upper())
    if action.nargs in {"+", "*"}:
        value = f"{value} ..."
    if not action.option_strings:
        return str(value)
    if isinstance(action, BooleanOptionalAction):
        return "|".join(reversed(action.option_strings))
    return action.option_strings[-1] if action.nargs == 0 else f"{action.option_strings[-1]} {value}"


def _sentence(text: str) -> str:
    return f"{text[:1].upper()}{text[1:]}."


if __name__ == "__main__":
    PAGE.write_text(page())
