"""A new Django project in a folder, on which a test follows the manual."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

from .deadlines import scaled
from .pages import blocks, commands


def block(page: str, word: str) -> str:
    """Return the page's one block of Python that contains ``word``."""
    (found,) = (each for each in blocks(page, "python") if word in each)
    return found


def command(page: str, words: str) -> list[str]:
    """Return the arguments of the page's one ``manage.py`` command that contains ``words``."""
    (found,) = (each[1:] for each in commands(page) if f" {words} " in f" {' '.join(each)} ")
    return found


class Project:
    """A project whose own settings are the module ``base``. Each stage of a move adds a module on top of those."""

    def __init__(self, folder: Path, base: str, python: Path | str = sys.executable) -> None:
        self.folder, self.base, self.python = folder, base, python
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("DJANGO_")}

    def use(self, name: str, *settings: str) -> None:
        """Run the following commands with these lines at the end of the settings."""
        (self.folder / f"{name}.py").write_text("\n".join([f"from {self.base} import *", *settings]))
        self.environment["DJANGO_SETTINGS_MODULE"] = name

    def run(self, *words: str) -> str:
        """Run Python in the project's folder, and return the output."""
        done = subprocess.run(
            [self.python, *words],
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=scaled(600),
            check=False,
        )
        assert done.returncode == 0, f"{words}: {done.stdout}\n{done.stderr}"
        return done.stdout.strip()

    def manage(self, *words: str) -> str:
        """Run a management command, and return the output."""
        return self.run("manage.py", *words)

    def shell(self, code: str) -> str:
        """Run code with all models imported, and return the output."""
        return self.manage("shell", "-v0", "-c", code)
