"""Which members may work together, and what their operators read when they differ."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.start.agreement import REFERENCE, Agreement, cluster_name_fact, differences
from django_raftsqlite.core.node.start.facts import handshake_facts
from django_raftsqlite.core.raft.net.handshake import Facts, Hello, Mismatch

FIRST_RELEASE = ("sqlite", "sqlite source", "architecture", "python", "django", "tz", "tzdata", "functions")
"""What 0.1.0 tells."""

HERE = {**handshake_facts([]), "uses": ""}


def hello(address: str, facts: dict[str, str]) -> Hello:
    return Hello(b"group", address, "", b"", (1, 1), "0.1.0", facts, b"", fresh=False)


def compared(there: dict[str, str], here: dict[str, str] = HERE) -> list[Mismatch]:
    """What A finds of B; B must come to the same verdict of A."""
    a, b = hello("a:1", here), hello("b:1", there)
    found = list(differences(a, b))
    assert [each.fatal for each in found] == [each.fatal for each in differences(b, a)]
    return found


def test_members_that_run_the_same_do_not_differ() -> None:
    assert compared(dict(HERE)) == []


def test_only_what_both_tell_is_compared() -> None:
    """Members of the first release tell less, and those of a later one perhaps more."""
    assert compared({name: HERE[name] for name in FIRST_RELEASE}) == []
    assert compared({**HERE, "the weather": "fine"}) == []
    assert compared({}) == []


def test_another_python_is_told() -> None:
    assert compared({**HERE, "python": "3.1"}) == [
        Mismatch(f"python differs: '3.1' on b:1, {HERE['python']!r} on a:1"),
    ]


ADVICE = "to start a new cluster, install the same wheel of apsw on all its founders, and restart them: "


@pytest.mark.parametrize("fact", ["sqlite", "architecture", "sqlite build", "sqlite limits", "sqlite settings"])
@pytest.mark.parametrize(
    ("ours", "theirs", "refused"),
    [("3.54", "3.54", False), ("3.54", "", False), ("", "", True)],
    ids=["running", "a newcomer", "a new cluster"],
)
def test_another_sqlite_is_refused_only_until_the_cluster_has_a_reference(fact, ours, theirs, refused) -> None:
    here, there = (HERE | {REFERENCE: each} for each in (ours, theirs))
    (found,) = compared(there | {fact: "other"}, here)
    assert found.fatal == refused
    assert found.text.startswith(f"{ADVICE * refused}{fact} differs: 'other' on b:1")


def test_other_functions_are_refused_despite_a_reference() -> None:
    here = HERE | {REFERENCE: "3.54"}
    assert [each.fatal for each in compared(here | {"functions": "other"}, here)] == [True]


@pytest.mark.parametrize(
    ("here", "there", "new", "refused"),
    [
        ("shop", "shop", True, False),
        ("shop", "staging", False, True),
        ("shop", "", True, True),
        ("", "shop", True, False),
        ("shop", "", False, False),
    ],
)
def test_a_named_group_refuses_other_names_and_new_nodes_without_one(
    here: str, there: str, new: bool, refused: bool
) -> None:
    """Members may lack the name, since it is added to their settings one after the other."""
    other = replace(hello("there:1", cluster_name_fact(there)), fresh=new)
    found = [each.fatal for each in differences(hello("here:1", cluster_name_fact(here)), other)]
    assert found == [True] * refused
    assert len(list(differences(other, hello("here:1", cluster_name_fact(here))))) == len(found), "both say the same"


def test_the_options_in_which_two_builds_differ_are_named() -> None:
    there = HERE["sqlite build"].replace("ENABLE_STAT4 ", "").replace("INDEX_SCAN=1", "INDEX_SCAN=0")
    (found,) = compared({**HERE, "sqlite build": there})
    assert found.text.endswith("'COVERING_INDEX_SCAN=0' on b:1, 'COVERING_INDEX_SCAN=1 ENABLE_STAT4' on a:1")


def test_members_whose_functions_set_up_connections_otherwise_begin_no_cluster() -> None:
    there = HERE["sqlite settings"].replace("case_sensitive_like=0", "case_sensitive_like=1")
    assert compared({**HERE, "sqlite settings": there}) == [
        Mismatch(
            f"{ADVICE}sqlite settings differs: 'case_sensitive_like=1' on b:1, 'case_sensitive_like=0' on a:1",
            fatal=True,
        )
    ]


@pytest.mark.parametrize("uses", ["", "exp localtime"])
def test_another_last_digit_is_told_where_nobody_asks_for_it(uses: str) -> None:
    """A new base image brings it, and few applications ever notice."""
    there = HERE["mathematics"].replace("pow:", "pow:0").replace(" sinh:", " sinh:0")
    (found,) = compared({**HERE, "mathematics": there, "uses": uses})
    assert not found.fatal
    assert found.text == (
        "run both on the same base image, on the same type of processor, before a write uses pow(), sinh(), "
        "with different last digits on b:1 than on a:1"
    )


@pytest.mark.parametrize("whose", ["here", "there"])
def test_another_last_digit_is_refused_where_the_cluster_asks_for_it(whose: str) -> None:
    """Also where only one of the two has seen it: both come to the same verdict."""
    there = {**HERE, "mathematics": HERE["mathematics"].replace(" sin:", " sin:0")}
    here = dict(HERE)
    (here if whose == "here" else there)["uses"] = "log10 sin"
    (found,) = compared(there, here)
    assert found == Mismatch(
        "run both on the same base image, on the same type of processor: the cluster uses sin(), "
        "with different last digits on b:1 than on a:1",
        fatal=True,
    )


def test_another_local_time_is_refused_only_where_the_cluster_asks_for_it() -> None:
    there = {**HERE, "tz": "Mars", "local time": "other"}
    what = f"uses 'localtime', which is 'Mars' on b:1, {HERE['tz']!r} on a:1"
    assert compared(there) == [Mismatch(f"set the same TIME_ZONE, or TZ, on both, before a write {what}")]
    assert compared({**there, "uses": "localtime"}) == [
        Mismatch(f"set the same TIME_ZONE, or TZ, on both: the cluster {what}", fatal=True)
    ]


def test_a_time_zone_without_its_data_is_told_as_such() -> None:
    """Slim base images lack them, and each name means UTC there."""
    (found,) = compared({**HERE, "local time": "other"})
    assert found.text.startswith("install the same time zone data on both, before a write uses 'localtime'")


def test_two_names_of_one_time_zone_are_no_difference() -> None:
    assert compared({**HERE, "tz": "Etc/Universal"}) == []


def machine(*schema_uses: str) -> SimpleNamespace:
    return SimpleNamespace(c_functions=frozenset(schema_uses), c_functions_of_writes=frozenset())


def test_what_a_write_has_used_is_known_to_the_next_process(tmp_path: Path) -> None:
    """It may be an upgrade's restart; what the schema uses is in the schema."""
    config = NodeConfig(name=tmp_path / "db.sqlite3", address="a:1", peers=("a:1",))
    config.folder.mkdir()
    used = machine("sin")
    agreement = Agreement(config, used)
    agreement.tick()
    assert not list(config.folder.iterdir())
    used.c_functions_of_writes = frozenset({"exp"})
    assert agreement.uses() == {"sin", "exp"}
    agreement.tick()
    after = Agreement(config, machine())
    assert after.uses() == {"exp"}
    (file,) = config.folder.iterdir()
    file.write_text("{")
    assert Agreement(config, machine()).uses() == set()


def test_what_connected_members_compute_otherwise_is_known(tmp_path: Path) -> None:
    agreement = Agreement(NodeConfig(name=tmp_path / "db.sqlite3", address="a:1", peers=("a:1",)), machine())
    mathematics = HERE["mathematics"].replace(" sin:", " sin:0")
    here = hello("a:1", HERE)
    list(agreement.compare(here, hello("b:1", {**HERE, "mathematics": mathematics, "local time": "other"})))
    list(agreement.compare(here, hello("c:1", {name: HERE[name] for name in FIRST_RELEASE})))
    assert agreement.differing(["b:1", "c:1", "d:1"]) == {"sin": "b:1", "localtime": "b:1"}
    assert agreement.differing(["c:1"]) == {}
    list(agreement.compare(here, hello("b:1", HERE)))
    assert agreement.differing(["b:1"]) == {}


def test_a_refusal_fits_into_the_answer_to_the_other_side() -> None:
    """Which has 300 characters; addresses of Kubernetes are long."""
    address = "web-2.raft.production.svc.cluster.local:7100"
    wrong = {name: " ".join(f"{word}x" for word in value.split()) for name, value in HERE.items()}
    here, there = hello(f"a{address}", HERE), hello(f"b{address}", {**wrong, "uses": "localtime sin acos"})
    found = [each for each in differences(here, there) if each.fatal]
    assert len(found) == 4
    assert max(len(each.text) for each in found) <= 300


def test_what_the_cluster_uses_is_told_as_it_is_now() -> None:
    uses = frozenset({"sin"})
    facts = Facts({"sqlite": "3.50"}, {"uses": lambda: " ".join(sorted(uses))})
    assert dict(facts) == {"sqlite": "3.50", "uses": "sin"}
    uses = frozenset({"sin", "localtime"})
    assert dict(facts) == {"sqlite": "3.50", "uses": "localtime sin"}


def test_another_version_of_sqlite_is_named_before_what_follows_from_it() -> None:
    first, *_ = compared({**HERE, "sqlite": "3.1", "sqlite build": "ANOTHER=1"})
    assert first.text.startswith(f"{ADVICE}sqlite differs: '3.1' on b:1")
