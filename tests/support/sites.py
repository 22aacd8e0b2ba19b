"""A Django project on disk, whose commands and servers run as real processes."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Self

from .deadlines import scaled
from .printing import Printing

ROOT = Path(__file__).resolve().parents[2]


class Output(str):
    """A finished command's standard output, stripped. ``status`` is its exit status."""

    status: int
    stderr: str

    @property
    def with_stderr(self) -> str:
        """All that the command printed."""
        return f"{self}\n{self.stderr}"


class Site:
    """A project in ``folder``, on one machine. :meth:`close`, or the end of a ``with`` block, kills its processes.

    - ``settings`` is the name of the settings module.
    - ``files`` are written into the folder.
    - ``path`` replaces PYTHONPATH, to which this checkout is otherwise appended.
    - ``environment`` is added to the variables of each process. Keywords in capitals add to those of one command.
    - ``deadline`` is the timeout of each wait, in seconds.
    """

    def __init__(
        self,
        folder: Path,
        settings: str = "settings",
        python: Path | str = sys.executable,
        *,
        files: Mapping[str, str] | None = None,
        path: Sequence[Path | str] | None = None,
        environment: Mapping[str, str] | None = None,
        deadline: float = 120.0,
    ) -> None:
        self.folder, self.settings, self.python, self.deadline = folder, settings, python, deadline
        self.environment = {**os.environ, **(environment or {}), "DJANGO_SETTINGS_MODULE": settings}
        self.import_from(*([os.environ.get("PYTHONPATH", ""), ROOT] if path is None else path))
        self.started: list[Printing] = []
        self._stack = ExitStack()
        folder.mkdir(parents=True, exist_ok=True)
        self.write(files or {})

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Kill the processes that still run, as if the machine were lost. The site can be used again."""
        self._stack.close()

    def stop(self) -> list[int]:
        """End the running servers with SIGTERM, the latest first, and return their exit statuses."""
        return [process.end(signal.SIGTERM) for process in self.started[::-1] if process.running]

    # Files and settings

    def write(self, files: Mapping[str, str]) -> None:
        """Write each text to its name in the folder."""
        for name, text in files.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(text)

    def append(self, name: str, text: str) -> None:
        """Add a text to the end of a file."""
        self.write({name: (self.folder / name).read_text() + text})

    def edit(self, name: str, old: str, new: str) -> None:
        """Replace a text that a file must contain."""
        text = (self.folder / name).read_text()
        assert old in text, f"{name} has no {old!r}"
        self.write({name: text.replace(old, new)})

    def use(self, name: str, *lines: str) -> None:
        """Run the following commands with a new module ``name``: the site's settings, and then these lines."""
        self.write({f"{name}.py": "\n".join([f"from {self.settings} import *", *lines])})
        self.environment["DJANGO_SETTINGS_MODULE"] = name

    def import_from(self, *path: Path | str) -> None:
        """Run the following commands with these folders as PYTHONPATH, such as that of another release."""
        self.environment["PYTHONPATH"] = os.pathsep.join(str(each) for each in path if each)

    # Commands that run to their end

    def run(self, *words: str, status: int | None = 0, **variables: str) -> Output:
        """Run Python with these arguments, and assert the exit ``status`` unless that is None."""
        done = subprocess.run(
            [self.python, *words],
            cwd=self.folder,
            env=self.environment | variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=scaled(self.deadline),
            check=False,
        )
        assert status in (None, done.returncode), f"{words}: status {done.returncode}\n{done.stdout}\n{done.stderr}"
        output = Output(done.stdout.strip())
        output.status, output.stderr = done.returncode, done.stderr
        return output

    def manage(self, *words: str, status: int | None = 0, **variables: str) -> Output:
        """Run a management command, as :meth:`run` does."""
        return self.run(*self._manage, *words, status=status, **variables)

    def shell(self, code: str, **variables: str) -> Output:
        """Run code with all models imported."""
        return self.manage("shell", "-v0", "-c", code, status=0, **variables)

    def status(self, *words: str) -> dict[str, Any] | None:
        """Return what ``raft status`` says, or None while no process hosts the node."""
        try:
            return json.loads(self.manage("raft", "status", "--format", "json", *words, status=None))
        except ValueError:
            return None

    # Servers, and other processes that go on

    def start(self, *words: str, **options: Any) -> Printing:
        """Start a management command, as :meth:`start_python` does."""
        return self.start_python(*self._manage, *words, **options)

    def start_python(
        self, *words: str, before: Sequence[str] = (), own_session: bool = False, **variables: str
    ) -> Printing:
        """Start Python with these arguments, and collect its output. ``before`` is a command that starts Python."""
        process = Printing(
            [*before, str(self.python), *words],
            folder=self.folder,
            environment=self.environment | variables,
            deadline=self.deadline,
            own_session=own_session,
        )
        self.started.append(process)
        self._stack.callback(process.close)
        return process

    def open_pipes(self, *words: str, **options: Any) -> subprocess.Popen[str]:
        """Start Python with pipes for its input and output, so that a test can talk to it. Options are Popen's."""
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
        process = subprocess.Popen([self.python, *words], cwd=self.folder, env=self.environment, **pipes, **options)

        @self._stack.callback
        def kill() -> None:
            with suppress(BrokenPipeError), process:
                process.kill()

        return process

    def log(self) -> str:
        """Return what the processes from :meth:`start` and :meth:`start_python` have printed, one after the other."""
        return "\n".join(process.output for process in self.started)

    def tail(self) -> str:
        """Return their last lines, for the report of a failed test."""
        return "\n".join(process.tail() for process in self.started)

    @property
    def _manage(self) -> list[str]:
        return ["manage.py"] if (self.folder / "manage.py").exists() else ["-m", "django"]
