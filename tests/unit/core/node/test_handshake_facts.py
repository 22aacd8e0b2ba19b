"""What nodes tell each other in the handshake of what a replay may depend on."""

from __future__ import annotations

import zoneinfo
from pathlib import Path

import django
import pytest

from django_raftsqlite.backend.configuration.sql import register_django_functions
from django_raftsqlite.core.node.start import facts
from django_raftsqlite.core.node.start.facts import handshake_facts
from django_raftsqlite.core.raft.net.handshake import MAX_FACT_LENGTH, Identity
from django_raftsqlite.core.sqlite.determinism import capabilities


def registrar(connection: object) -> None:
    pass


def test_all_that_a_replay_may_depend_on_is_told() -> None:
    """In texts that a hello can carry."""
    told = handshake_facts([])
    assert told.keys() == {
        *("sqlite", "sqlite source", "sqlite build", "sqlite limits", "sqlite settings", "architecture", "functions"),
        *("python", "django", "tz", "tzdata", "local time", "mathematics", "stemmer"),
    }
    assert told["django"] == django.__version__
    assert all(told.values())
    Identity("a:1", frozenset(), b"", "s" * 16, facts=told)  # raises ValueError for more than a hello has room for


def test_a_build_with_more_options_than_a_hello_can_carry_is_told_too(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Distributions may have them; a hello with a longer text would be refused as malformed."""
    options = [f"OMIT_NUMBER_{number}" for number in range(100)]
    monkeypatch.setattr(capabilities, "build", lambda: " ".join(options))
    told = handshake_facts([])["sqlite build"]
    assert len(told) <= MAX_FACT_LENGTH
    assert told.split()[:20] == options[:20]
    monkeypatch.setattr(capabilities, "build", lambda: " ".join(options[:-1]))
    assert handshake_facts([])["sqlite build"] != told


def test_other_functions_are_another_fact() -> None:
    assert handshake_facts([])["functions"] != handshake_facts([registrar])["functions"]
    assert handshake_facts([registrar])["functions"] == handshake_facts([registrar])["functions"]


def test_our_registrar_is_told_as_the_releases_know_it_wherever_it_lives(monkeypatch: pytest.MonkeyPatch) -> None:
    """The digest is the one that 0.2.0 sends."""
    monkeypatch.setattr(register_django_functions, "__module__", "django_raftsqlite.elsewhere")
    monkeypatch.setattr(register_django_functions, "__qualname__", "renamed")
    told = handshake_facts([register_django_functions])
    assert told["functions"] == "8a4040a366465eb5"


def test_the_time_zone_data_is_what_zoneinfo_reads(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The system's before the package's; a system that does not say which it has is no fault."""
    empty, system = tmp_path / "empty", tmp_path / "system"
    empty.mkdir()
    system.mkdir()
    (system / "tzdata.zi").write_text("# version 2031x\n# This zic input file is in the public domain.\n")
    monkeypatch.setattr(zoneinfo, "TZPATH", (str(empty), str(system)))
    assert handshake_facts([])["tzdata"] == "2031x"

    monkeypatch.setattr(zoneinfo, "TZPATH", (str(empty),))
    monkeypatch.setattr(facts, "version", {"tzdata": "2031.2", "django": "5.2"}.__getitem__)
    assert handshake_facts([])["tzdata"] == "2031.2"

    def missing(name: str) -> str:
        raise facts.PackageNotFoundError(name)

    monkeypatch.setattr(facts, "version", missing)
    assert (handshake_facts([])["tzdata"], handshake_facts([])["django"]) == ("unknown", "none")
