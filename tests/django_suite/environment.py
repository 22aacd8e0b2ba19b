"""The interpreter, source distribution and virtual environment that a run of another project's tests needs.

Source distributions and environments are created once, in the git-ignored ``.cache/django-suite/``. With a warm
cache, a run needs no network.
"""

from __future__ import annotations

import hashlib
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
import tomllib
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.support.archives import extract_all

ROOT = Path(__file__).resolve().parents[2]
CACHE = ROOT / ".cache" / "django-suite"

SERIES = ("5.2", "6.0", "6.1")
"""The series of Django that this package supports. The suite runs on a recent patch release of each."""

# These requirements of Django's suite need a compiler or a browser, or only affect the formatting of generated code.
LEFT_OUT = frozenset({"pylibmc", "pywatchman", "selenium", "black", "geoip2", "colorama"})


class Missing(Exception):
    """A prerequisite of the run is unavailable on this machine. The message names the prerequisite."""


class NoInterpreter(Missing):
    """No suitable version of Python is installed."""


@dataclass(frozen=True, slots=True)
class Interpreter:
    """A working Python interpreter. ``version`` is (major, minor)."""

    path: Path
    version: tuple[int, int]

    @property
    def name(self) -> str:
        return ".".join(map(str, self.version))


def default_python(django: str) -> tuple[int, int]:
    """Return the oldest version of Python that both this package and the given version of Django support."""
    return (3, 11) if django.startswith("5.") else (3, 12)


def find_interpreter(wanted: str | None, django: str) -> Interpreter:
    """Return the Python of version ``wanted`` ("3.12"), or else one that suits ``django``. Raise NoInterpreter.

    The search covers the running Python, PATH and pyenv's folder. Each candidate is run, because pyenv also has
    shims for inactive versions.
    """
    if wanted:
        versions = [tuple(map(int, wanted.split(".")))[:2]]
    else:
        major, least = default_python(django)
        versions = [(major, minor) for minor in range(least, 16)]
    for version in versions:
        name = ".".join(map(str, version))
        candidates: list[str | Path | None] = [sys.executable, shutil.which(f"python{name}"), shutil.which("python3")]
        candidates += sorted(Path.home().glob(f".pyenv/versions/{name}*/bin/python3"))
        for candidate in candidates:
            if candidate and _version(Path(candidate)) == version:
                return Interpreter(Path(candidate), version)  # type: ignore[arg-type]
    tried = ", ".join(".".join(map(str, version)) for version in versions)
    raise NoInterpreter(f"no Python {tried} for Django {django} is on PATH or in ~/.pyenv/versions")


def _version(path: Path) -> tuple[int, ...] | None:
    code = "import sys, venv; print(*sys.version_info[:2])"
    try:
        found = subprocess.run([path, "-c", code], capture_output=True, text=True, check=False, timeout=30)
    except OSError:
        return None
    return tuple(map(int, found.stdout.split())) if found.returncode == 0 else None


def run(*command: str | Path) -> None:
    """Run a command. If the command fails, raise Missing with the end of the output."""
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    if done.returncode:
        raise Missing(f"{' '.join(map(str, command))} failed:\n{done.stdout[-2000:]}")


class Environment:
    """A virtual environment named ``name`` for one interpreter."""

    def __init__(self, interpreter: Interpreter, name: str) -> None:
        self.interpreter = interpreter
        self.folder = CACHE / f"py{interpreter.name}-{name}"
        self.python = self.folder / "bin" / "python"

    def make(self) -> None:
        """Create the environment, unless already done, and install the tools that build this package."""
        if not (self.folder / ".made").exists():
            shutil.rmtree(self.folder, ignore_errors=True)
            run(self.interpreter.path, "-m", "venv", self.folder)
            self.pip("install", "--constraint", ROOT / "constraints.txt", "hatchling", "editables")
            (self.folder / ".made").touch()

    def pip(self, verb: str, *arguments: str | Path) -> None:
        run(self.python, "-m", "pip", verb, "--quiet", "--disable-pip-version-check", *arguments)

    def sdist(self, project: str, version: str, *, refresh: bool = False, name: str = "") -> Path:
        """Return the folder of a version's unpacked source distribution, downloading from PyPI if the cache has none.

        A pattern such as "6.1.*" selects the newest match. ``refresh`` forces the download. ``name`` is the archive's
        name, if that differs from the project's.
        """
        folder = CACHE / "sdists"
        name = f"{name or project.lower()}-{version}"
        if not refresh:
            found = _unpacked(folder, name)
            if found:
                return found
        wanted = f"{project}=={version}"
        folder.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder) as own:  # another run must never see half of a source
            self.pip("download", "--no-deps", "--no-binary", project, "--dest", own, wanted)
            for archive in Path(own).glob("*.tar.gz"):
                with tarfile.open(archive) as opened:
                    extract_all(opened, Path(own))
            if (source := _unpacked(Path(own), name)) and not (folder / source.name).exists():
                source.rename(folder / source.name)
        found = _unpacked(folder, name)
        if found is None:
            raise Missing(f"the source distribution of {wanted} has no folder of its name")
        return found

    def install(self, requirements: Iterable[str]) -> None:
        """Install the requirements from PyPI, unless the same list is already installed.

        ``constraints.txt`` sets the version of every package that the requirements do not pin.
        """
        wanted = list(requirements)
        pinned = {canonicalize_name(each.name) for each in map(Requirement, wanted) if "==" in str(each.specifier)}
        constraints = self.folder / "constraints.txt"
        text = "\n".join(str(each) for each in locked() if each.name not in pinned)
        stamp = self.folder / ".requirements"
        told = "\n".join([*wanted, text])
        if not stamp.exists() or stamp.read_text() != told:
            constraints.write_text(text)
            self.pip("install", "--no-compile", "--constraint", constraints, *wanted)  # most is never imported
            stamp.write_text(told)

    def install_package(self) -> None:
        """Install a copy of this package, as users do. An editable install would expose the other folders too."""
        digest = hashlib.sha256()
        files = [ROOT / "pyproject.toml", *sorted((ROOT / "django_raftsqlite").rglob("*"))]
        for path in files:
            if path.is_file() and path.suffix != ".pyc":
                digest.update(str(path.relative_to(ROOT)).encode() + b"\0" + path.read_bytes())
        stamp = self.folder / ".package"
        if not stamp.exists() or stamp.read_text() != digest.hexdigest():
            self.pip("install", "--no-deps", "--no-index", "--no-build-isolation", "--force-reinstall", ROOT)
            stamp.write_text(digest.hexdigest())


def debian_source(package: str, version: str) -> Path:
    """Return the folder of a package's original source in Debian 13, which apt fetches from this machine's mirror."""
    state = CACHE / "debian"
    folder = state / f"{package}_{version}"
    if not folder.exists():
        ask = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
        mirrors = subprocess.check_output(ask, text=True).split() if shutil.which("apt-get") else []
        if not mirrors:
            raise Missing(f"the source of {package} needs a Debian machine on which `apt-get update` has run")
        (state / "lists" / "partial").mkdir(parents=True, exist_ok=True)
        keys = "/usr/share/keyrings/debian-archive-keyring.gpg"
        (state / "sources.list").write_text(f"deb-src [signed-by={keys}] {mirrors[0]} trixie main\n")
        # The machine's own lists of packages stay as they are.
        apt = ["apt-get", f"-oDir::Etc::sourcelist={state}/sources.list", "-oDir::Etc::sourceparts=-"]
        apt += [f"-oDir::State::lists={state}/lists", f"-oDir::Cache={state}"]
        run(*apt, "update")
        run("env", "--chdir", state, *apt, "source", "--download-only", "--tar-only", package)
        if not (archive := state / f"{folder.name}.orig.tar.gz").exists():
            raise Missing(f"Debian 13 no longer has version {version} of {package}; see {state}")
        with tarfile.open(archive) as opened:
            extract_all(opened, folder)
    return next(folder.iterdir())


def _unpacked(folder: Path, name: str) -> Path | None:
    found = sorted(
        (path for path in folder.glob(name) if path.is_dir()),
        key=lambda path: [int(part) for part in re.findall(r"\d+", path.name)],
    )
    return found[-1] if found else None


def requirements_of(source: Path) -> list[str]:
    """Return the requirements of Django's suite, except the packages in :data:`LEFT_OUT`."""
    lines = (source / "tests" / "requirements" / "py3.txt").read_text().splitlines()
    wanted = [line for line in lines if line and not line.startswith("#")]
    return [line for line in wanted if re.split(r"[ ;<>=!]", line)[0] not in LEFT_OUT]


def django_environment(django: str, python: str | None, *, refresh: bool = False) -> tuple[Environment, Path, str]:
    """Prepare a version of Django, and return the environment, the unpacked source and the exact version."""
    numbers = django.split(".")
    environment = Environment(find_interpreter(python, django), f"django{'.'.join(numbers[:2])}")
    environment.make()
    series = len(numbers) == 2
    source = environment.sdist("Django", f"{django}.*" if series else django, refresh=refresh and series)
    version = source.name.removeprefix("django-")
    environment.install([f"Django=={version}", *own_dependencies(), *requirements_of(source)])
    environment.install_package()
    return environment, source, version


def locked() -> list[Requirement]:
    """Return the requirements in ``constraints.txt``."""
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    return [Requirement(line) for line in lines if not line.startswith("#")]


def own_dependencies() -> list[str]:
    """Return this package's dependencies, except Django."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    return [line for line in project["dependencies"] if not line.lower().startswith("django")]
