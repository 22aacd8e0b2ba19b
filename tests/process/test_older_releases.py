"""What older releases have left on a disk opens, whole; and nodes of the previous one are upgraded one by one."""

from __future__ import annotations

import itertools
import json
import os
import shutil
import tarfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from django_raftsqlite.core.common.encryption import new_key
from django_raftsqlite.core.common.protocols import NEWEST, OLDEST
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.apply.attempts import last_attempt
from django_raftsqlite.core.node.log.archive_segments import decode_digests, parse_name
from django_raftsqlite.core.node.start.recovery import plan_recovery
from tests.fixtures.make import (
    AS_POSTGRESQL,
    FOLLOW,
    PEERS,
    SECRET,
    TABLES,
    WITH_COLLATION,
    WITH_FUNCTION,
    encrypted_site,
)
from tests.support.archives import PREVIOUS, extract_all, unpacked
from tests.support.nodes import eventually
from tests.support.ports import free_ports
from tests.support.sites import Site

from .archiving_site import SITE
from .backed_up_site import ALONE as ALONE_SITE
from .backed_up_site import RunningStore, directory, readable

FIXTURES = Path(__file__).parents[1] / "fixtures"
EXPECTED = {path.parent.name: json.loads(path.read_text()) for path in sorted(FIXTURES.glob("*/expected.json"))}
FORMATS = [release for release, sets in EXPECTED.items() if "one" in sets]
WATCHED = [release for release, sets in EXPECTED.items() if "watched" in sets]
PRESENT = Path(__file__).parents[2]

ALONE = ("localhost", "localhost", "")


class Node:
    """A node of ``release`` (a folder or a wheel), and what it answers."""

    def __init__(self, release: Path, folder: Path, address: str, peers: str, secret: str) -> None:
        self._site = Site(folder, path=[unpacked(release)])
        script = str(Path(__file__).with_name("release.py"))
        self._process = self._site.open_pipes(script, str(folder / "db.sqlite3"), address, peers, secret)

    def ready(self) -> Node:
        assert self._process.stdout is not None
        assert self._process.stdout.readline() == "ready\n"
        return self

    def send(self, sql: str, *parameters: Any) -> None:
        assert self._process.stdin is not None
        print(json.dumps([sql, parameters]), file=self._process.stdin, flush=True)

    def answer(self) -> list[Any]:
        assert self._process.stdout is not None
        found: list[Any] = json.loads(self._process.stdout.readline())
        return found

    def run(self, sql: str, *parameters: Any) -> list[list[Any]]:
        self.send(sql, *parameters)
        kind, *answer = self.answer()
        assert kind == "rows", answer
        return answer[0]

    def tables(self) -> dict[str, list[list[Any]]]:
        return {name: self.run(sql) for name, sql in TABLES.items()}

    def stop(self) -> None:
        if self._process.poll() is None:
            self._process.communicate("\n", timeout=60)

    def exit_status(self) -> int:
        return self._process.wait(60)

    def kill(self) -> None:
        self._site.close()


@pytest.fixture
def unpack(tmp_path: Path) -> Callable[[str, str], Path]:
    """Put a set of files where it can be used, with the times that they had: the first release compares them."""

    def put(release: str, name: str) -> Path:
        with tarfile.open(FIXTURES / release / f"{name}.tar.xz") as tar:
            extract_all(tar, tmp_path)
        for note in tmp_path.rglob("stopped.json"):
            for file, found in json.loads(note.read_text()).get("files", {}).items():
                if found is not None:
                    os.utime(note.parents[1] / file, ns=(found[1], found[1]))
        return tmp_path

    return put


@pytest.fixture
def start() -> Iterator[Callable[..., Node]]:
    """Start nodes, which are killed in the end."""
    with ExitStack() as stack:

        def make(release: Path, folder: Path, *settings: str) -> Node:
            node = Node(release, folder, *settings)
            stack.callback(node.kill)
            return node

        yield make


@pytest.mark.parametrize("release", FORMATS)
@pytest.mark.parametrize("name", ["one", "killed"])
def test_the_file_of_a_group_of_one_opens_whole_and_is_written(
    name: str, release: str, unpack: Callable[[str, str], Path], start: Callable[..., Node]
) -> None:
    """Stopped in peace, or killed, with the end of its data in the log and the -wal."""
    folder, expected = unpack(release, name), EXPECTED[release][name]
    for round_ in range(2):
        node = start(PRESENT, folder, *ALONE).ready()
        assert node.tables()["book"][: len(expected["book"])] == expected["book"]
        if round_ == 0:
            assert node.tables() == expected
        node.run("INSERT INTO book (title) VALUES (?)", f"new {round_}")
        assert node.run("SELECT what FROM change ORDER BY id DESC LIMIT 1") == [[f"new {round_}"]]
        node.stop()


@pytest.mark.parametrize("release", FORMATS)
def test_its_backups_and_the_archive_of_its_log_are_restored(
    release: str, unpack: Callable[[str, str], Path]
) -> None:
    """The newest backup, a file, and a moment that only the archive has."""
    folder = unpack(release, "one")
    whole = EXPECTED[release]["one"]["book"]
    archived = max(int(path.name.split("-")[1]) for path in (folder / "storage").rglob("*.entries.gz"))

    def titles_after(*words: str) -> list[str]:
        commands = [["raft", "backups", "--storage", "backups"], ["raft", "restore", *words, "--yes"]]
        questions = ["SELECT * FROM change WHERE what = 'aborted'", "SELECT title FROM book ORDER BY id"]
        lines = run_site(PRESENT, folder, commands, questions)
        assert any(".sqlite3" in line for line in lines), "the backup is listed"
        assert lines[-2] == "[]", "what the group has aborted stays out"
        return [title for (title,) in json.loads(lines[-1])]

    assert titles_after("--storage", "backups", "--to-index", str(archived)) == [row[1] for row in whole]
    assert titles_after("--storage", "backups") == [row[1] for row in whole[:6]]
    assert titles_after(str(folder / "alone.sqlite3")) == [row[1] for row in whole[:6]]


@pytest.mark.parametrize("release", FORMATS)
def test_the_folders_of_a_group_of_three_open_whole(
    release: str, unpack: Callable[[str, str], Path], start: Callable[..., Node]
) -> None:
    """All at once, as after a move to other machines."""
    folder, expected = unpack(release, "three"), EXPECTED[release]["three"]
    nodes = [start(PRESENT, folder / f"n{n}", peer, " ".join(PEERS), SECRET) for n, peer in enumerate(PEERS)]
    for number, node in enumerate(nodes):
        node.ready().run("INSERT INTO book (title) VALUES (?)", f"new {number}")
    for node in nodes:
        eventually(lambda node=node: len(node.run(TABLES["book"])) == len(expected["book"]) + 3, "all have all of it")
        assert node.run(TABLES["book"])[:-3] == expected["book"]


def test_a_rebuilt_site_keeps_its_source_its_drills_and_the_history_of_its_uploads(
    unpack: Callable[[str, str], Path],
) -> None:
    folder, expected = unpack("format5", "rebuilt"), EXPECTED["format5"]["rebuilt"]
    with RunningStore(folder / "site", directory(folder / "storage")) as site:
        assert site("photos()") == expected["photos"]
        source, own = (line for line in site.raft("backups").splitlines() if line.startswith("default-"))
        assert expected["backups"][0] in source and source.endswith("the restored database")
        assert expected["backups"][1] in own and own.endswith("this database")

        in_gap = f"History(files.store, datetime.fromisoformat({expected['in_gap']!r}).timestamp())"
        assert site("from django_raftsqlite.storage.history import History", f"{in_gap}.holder('a.jpg')") is None

        # However old the fixture gets, its drill counts as this week's.
        site("from django_raftsqlite.management.backup.drills import PAUSES", "PAUSES['passed'] *= 5000", "None")
        assert "drill" not in site.raft("backup --nightly 03:00 --keep 1 --drill")

        site.raft(f"restore --to {expected['before_bert']} --yes")
        assert site("photos()") == {"Anna": "of Anna"}


@pytest.mark.parametrize("release", WATCHED)
def test_a_consumer_resumes_and_an_encrypted_site_is_rebuilt(release: str, unpack) -> None:
    folder = unpack(release, "watched")
    with encrypted_site(folder) as site:
        site(f"while node_status()['protocol']['used'] < {NEWEST}: time.sleep(0.02)", "None")
        assert site(*FOLLOW) == [[False, [2, 3]]]
        site("Customer.objects.update(name='Anna')")
        assert site(*FOLLOW) == [[False, [2, 3]]], "Anna's own row has not changed"
        site("for pk, name in (2, 'Bert'), (3, 'Cy'): Customer.objects.filter(pk=pk).update(name=name)", "None")
        site("while node_status()['archive']['behind'] != 0: time.sleep(0.02)", "None")
    shutil.rmtree(folder / "site")
    with encrypted_site(folder) as site:
        site.raft("restore")
        assert site("[each.name for each in Customer.objects.all()]") == EXPECTED[release]["watched"]


@pytest.mark.parametrize("release", WATCHED)
def test_what_a_release_has_encrypted_stays_so_and_its_missing_key_is_named(release: str, unpack) -> None:
    folder = unpack(release, "watched")
    segments = "need another key" if release == "format10" else "need the key age1"  # format 10 marks no keys
    with RunningStore(folder / "site", directory(folder / "storage"), ALONE_SITE) as site:
        assert "--stop-encrypting" in site.raft("backup", status=1)
    (folder / "key").write_text(new_key())
    with encrypted_site(folder) as site:
        site("connection.ensure_connection()")
        eventually(lambda: "cannot open" in site("raft(['status'])")[1], "the status has a warning")
        for said in (site("raft(['status'])")[1], site.raft("backups"), site.raft("drill --max-age 9999d", status=1)):
            assert ".sqlite3.age needs the key age1" in said and segments in said
    assert not readable(folder / "storage", b"Anna")


def run_site(release: Path, folder: Path, commands: list[list[str]], questions: list[str]) -> list[str]:
    """Run commands and then statements with a release, and return the lines that were printed."""
    site = Site(folder, path=[unpacked(release)])
    return site.run("-c", SITE, str(folder), json.dumps(commands), json.dumps(questions)).splitlines()


def test_an_archive_with_digests_is_restored(unpack: Callable[[str, str], Path]) -> None:
    folder = unpack("format5", "digests")
    segments = {parse_name(path.name): path.read_bytes() for path in folder.rglob("*.entries.gz")}
    assert all(decode_digests(name, data) for name, data in segments.items())
    restore = ["raft", "restore", "--storage", "backups", "--to-index", str(max(segments).last), "--yes"]
    lines = run_site(PRESENT, folder, [restore], ["SELECT title FROM book ORDER BY id"])
    assert [title for (title,) in json.loads(lines[-1])] == EXPECTED["format5"]["digests"]["titles"]


def test_an_archive_with_a_digest_of_whole_tables_is_restored(
    unpack: Callable[[str, str], Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The transaction applies only if this release hashes the tables as the release that wrote it did."""
    folder = unpack("format6", "tables")
    monkeypatch.setenv("RAFTSQLITE_DEFAULT", WITH_FUNCTION)
    last = max(parse_name(path.name) for path in folder.rglob("*.entries.gz")).last
    restore = ["raft", "restore", "--storage", "backups", "--to-index", str(last), "--yes"]
    lines = run_site(PRESENT, folder, [restore], ["SELECT title FROM book ORDER BY id"])
    titles = [title for (title,) in json.loads(lines[-1])]
    assert titles == EXPECTED["format6"]["tables"]["titles"]
    assert titles[0] == "RIVER 1"


def test_an_archive_with_kept_ids_and_postgresqls_functions_is_restored(unpack: Callable[[str, str], Path]) -> None:
    folder, expected = unpack("format7", "functions"), EXPECTED["format7"]["functions"]["book"]
    assert expected[-1] == [13, "ÉLAN", 1.3]
    books = "SELECT id, title, price FROM book ORDER BY id"
    assert json.loads(run_site(PRESENT, folder, [], [books])[-1]) == expected
    last = max(parse_name(path.name) for path in folder.rglob("*.entries.gz")).last
    restore = ["raft", "restore", "--storage", "backups", "--to-index", str(last), "--yes"]
    assert json.loads(run_site(PRESENT, folder, [restore], [books])[-1]) == expected


_MARK = "from django.db import connection; from django_raftsqlite.backend.postgresql import marker as m"
MARKING = ["shell", "-c", f"{_MARK}; m.look_up(connection, m.MARK)"]
"""Marks a fixture whose first tables came from raw SQL. It leaves the stored indexes as they are."""
CONVERTING = ["raft", "compatibility"]
"""The upgrade step for such a database."""


def test_stored_inverted_indexes_serve_and_are_restored_from_the_archive(unpack, monkeypatch) -> None:
    monkeypatch.setenv("RAFTSQLITE_DEFAULT", AS_POSTGRESQL)
    folder = unpack("format8", "inverted")
    search = ["shell", "-c", "from tests.fixtures.articles import search; print(search())"]
    last = max(parse_name(path.name) for path in folder.rglob("*.entries.gz")).last
    restore = ["raft", "restore", "--storage", "backups", "--to-index", str(last), "--yes"]
    for commands in ([MARKING, search], [restore, MARKING, search], [restore, CONVERTING, search]):
        assert json.loads(run_site(PRESENT, folder, commands, [])[-1]) == EXPECTED["format8"]["inverted"]


def test_stored_orders_of_text_serve_and_are_restored_from_the_archive(unpack, monkeypatch) -> None:
    monkeypatch.setenv("RAFTSQLITE_DEFAULT", WITH_COLLATION)
    folder, expected = unpack("format9", "sorted_names"), EXPECTED["format9"]["sorted_names"]
    assert [name.split()[0] for name, _, _ in expected] == ["adam", "Émile", "Vance", "van", "Zoe", "Ωmega"]
    read = ["shell", "-c", "import json; from tests.fixtures.people import read; print(json.dumps(read()))"]
    last = max(parse_name(path.name) for path in folder.rglob("*.entries.gz")).last
    restore = ["raft", "restore", "--storage", "backups", "--to-index", str(last), "--yes"]
    for commands in ([MARKING, read], [restore, MARKING, read], [restore, CONVERTING, read]):
        assert json.loads(run_site(PRESENT, folder, commands, [])[-1]) == expected


PROTOCOL = "SELECT version FROM _raftsqlite_protocol"


def test_an_archive_is_restored_across_the_entry_that_rebuilds_computed_indexes(unpack) -> None:
    folder = unpack("format12", "upgraded")
    last = max(parse_name(path.name) for path in folder.rglob("*.entries.gz")).last
    restore = ["raft", "restore", "--storage", "backups", "--to-index", str(last), "--yes"]
    for commands in ([], [restore]):
        lines = run_site(
            PRESENT, folder, commands, ["SELECT title FROM book INDEXED BY folded ORDER BY lower(title)"]
        )
        assert [title for (title,) in json.loads(lines[-1])] == EXPECTED["format12"]["upgraded"] == ["brook", "River"]


def test_a_stored_cache_opens_and_no_restore_passes_over_a_listed_edit(unpack) -> None:
    folder, expected = unpack("format12", "edited"), EXPECTED["format12"]["edited"]
    with RunningStore(folder / "site", directory(folder / "storage")) as site:
        assert site("photos()") == expected["photos"]
        assert site("from django.core.cache import cache", "cache.get_many(['set', 'added'])") == {
            "set": 1,
            "added": 2,
        }
        assert "another program" in site.raft(f"restore --to {expected['without_backup']} --yes", status=1)
    shutil.rmtree(folder / "site")
    with RunningStore(folder / "site", directory(folder / "storage")) as site:
        assert "another program" in site.raft(f"restore --to {expected['without_backup']}", status=1)
        site.raft("restore")
        assert site("photos()") == expected["photos"]


@pytest.mark.parametrize("latecomer", [PREVIOUS, PRESENT], ids=["previous", "present"])
def test_a_majority_of_a_stopped_group_writes_under_the_protocol_that_the_absent_member_may_speak(
    latecomer: Path, unpack: Callable[[str, str], Path], start: Callable[..., Node]
) -> None:
    folder, settings = unpack("format1", "three"), (" ".join(PEERS), SECRET)
    nodes = [start(PRESENT, folder / f"n{number}", PEERS[number], *settings) for number in range(2)]
    nodes[0].ready().run("INSERT INTO book (title) VALUES ('new')")
    assert nodes[0].run(PROTOCOL) == [[OLDEST]]
    late = start(latecomer, folder / "n2", PEERS[2], *settings).ready()
    late.run("INSERT INTO book (title) VALUES ('late')")
    eventually(lambda: late.tables() == nodes[0].tables(), "both hold the same")
    eventually(lambda: late.run(PROTOCOL) == [[NEWEST if latecomer == PRESENT else OLDEST]], "all speak it")


@pytest.mark.parametrize("previous", [1, 2])
def test_founders_of_two_releases_begin_with_the_protocol_that_both_speak(
    previous: int, tmp_path: Path, start: Callable[..., Node]
) -> None:
    peers, nodes = [f"127.0.0.1:{port}" for port in free_ports(3)], []
    for number, peer in enumerate(peers):
        (folder := tmp_path / f"n{number}").mkdir()
        nodes.append(start(PREVIOUS if number < previous else PRESENT, folder, peer, " ".join(peers), SECRET))
    for node in nodes:
        node.ready()
    nodes[2].run("CREATE TABLE t(a)")
    assert nodes[2].run(PROTOCOL) == [[OLDEST]]
    for number, node in enumerate(nodes):
        eventually(lambda node=node: node.run("SELECT 1 FROM sqlite_schema WHERE name = 't'"), "it has the table")
        node.run("INSERT INTO t VALUES (?)", number)
    state = "SELECT hex(digest), (SELECT count(*) FROM t) FROM _raftsqlite_state"
    eventually(lambda: nodes[0].run(state) == nodes[1].run(state) == nodes[2].run(state), "all hold the same")


def test_a_group_of_three_is_upgraded_node_by_node_while_it_writes(
    unpack: Callable[[str, str], Path], start: Callable[..., Node]
) -> None:
    """Nodes of both releases lead and follow each other; in the end all hold the same."""
    folder = unpack("format4", "three")

    def node(number: int, release: Path) -> Node:
        return start(release, folder / f"n{number}", PEERS[number], " ".join(PEERS), SECRET)

    nodes = [node(number, PREVIOUS) for number in range(3)]
    for each in nodes:
        each.ready()
    expected = EXPECTED["format4"]["three"]
    wanted = len(expected["book"])
    for number in range(3):
        nodes[number].stop()
        nodes[(number + 1) % 3].run("INSERT INTO book (title) VALUES (?)", f"without {number}")
        nodes[number] = node(number, PRESENT).ready()
        for writer, each in enumerate(nodes):
            each.run("INSERT INTO book (title) VALUES (?)", f"{writer} with {number}")
        wanted += 4
    for each in nodes:
        eventually(lambda each=each: len(each.run(TABLES["book"])) == wanted, "all have all of it")
    found = [each.tables() for each in nodes]
    assert found[0] == found[1] == found[2]
    assert found[0]["book"][: len(expected["book"])] == expected["book"]
    for each in nodes:
        eventually(lambda each=each: each.run(PROTOCOL) == [[NEWEST]], "the group uses the new protocol")


def test_nodes_go_back_to_the_previous_release_under_writes(tmp_path: Path, start: Callable[..., Node]) -> None:
    """Once all are upgraded, the previous release refuses a node's files and leaves them whole."""
    peers = [f"127.0.0.1:{port}" for port in free_ports(3)]

    def node(number: int, release: Path) -> Node:
        (tmp_path / str(number)).mkdir(exist_ok=True)
        return start(release, tmp_path / str(number), peers[number], " ".join(peers), SECRET)

    nodes = [node(number, PREVIOUS) for number in range(3)]
    for each in nodes:
        each.ready().run("CREATE TABLE IF NOT EXISTS t (n)")
    written: list[list[int]] = []
    for release, number in [*itertools.product((PRESENT, PREVIOUS, PRESENT), range(2)), (PRESENT, 2)]:
        writer = nodes[number - 1]
        for _ in range(100):
            written.append([len(written)])
            writer.send("INSERT INTO t VALUES (?)", *written[-1])
        nodes[number].kill()
        nodes[number] = node(number, release).ready()
        assert [writer.answer() for _ in range(100)] == [["rows", []]] * 100
        nodes[number].run("DELETE FROM t WHERE false")
    eventually(
        lambda: nodes[0].run("SELECT version FROM _raftsqlite_protocol") == [[NEWEST]], "the new protocol is used"
    )
    nodes[0].run("DELETE FROM t WHERE false")
    nodes[0].kill()
    assert node(0, PREVIOUS).exit_status() == 1
    nodes[0] = node(0, PRESENT).ready()
    for each in nodes:
        each.run("DELETE FROM t WHERE false")
        assert each.run("SELECT n FROM t ORDER BY n") == written


def test_a_backup_takes_a_site_back_to_a_release_with_an_older_format(tmp_path: Path) -> None:
    """As docs/upgrading.md says: empty directories, an empty storage, the old release, and a restore."""
    site, backup = tmp_path / "site", str(tmp_path / "back.sqlite3")
    site.mkdir()
    run_site(PREVIOUS, site, [], ["CREATE TABLE t (n)", "INSERT INTO t VALUES (1)"])
    run_site(PRESENT, site, [], ["INSERT INTO t VALUES (2)"])
    run_site(PRESENT, site, [["raft", "backup"], ["raft", "backup", backup]], [])
    (site / "aside").mkdir()
    for path in [*site.glob("db.sqlite3*"), site / "storage"]:
        path.rename(site / "aside" / path.name)
    commands = [["raft", "restore", backup, "--yes"], ["raft", "backup"], ["raft", "drill"]]
    assert "[[1], [2]]" in run_site(PREVIOUS, site, commands, ["SELECT n FROM t"])[-1]


@pytest.mark.parametrize(("name", "before"), [("missing_collation", "before"), ("path_like_an_error", "{}")])
def test_a_group_that_it_left_stuck_goes_on_after_its_upgrade(
    name: str, before: str, unpack: Callable[[str, str], Path], start: Callable[..., Node]
) -> None:
    """What had stopped all its nodes, at each start, is an ordinary error of one statement."""
    folder = unpack("format1", name)
    started = [start(PRESENT, folder / f"n{n}", peer, " ".join(PEERS), SECRET) for n, peer in enumerate(PEERS)]
    nodes = [node.ready() for node in started]
    for number, node in enumerate(nodes):
        node.run("CREATE TABLE IF NOT EXISTS other (a)")
        node.run("INSERT INTO other VALUES (?)", number)
    for node in nodes:
        eventually(lambda node=node: node.run("SELECT count(*) FROM other") == [[3]], "all go on")
        assert node.run("SELECT a FROM t") == [[before]]


def test_a_statement_without_an_end_that_it_left_in_the_log_is_decided(
    unpack: Callable[[str, str], Path], start: Callable[..., Node]
) -> None:
    """By `raft recover --fail-request`, once the present release has tried it."""
    folder = unpack("format1", "endless")
    config = NodeConfig(name=folder / "db.sqlite3", address=ALONE[0], peers=(ALONE[1],))
    node = start(PRESENT, folder, *ALONE).ready()
    eventually(lambda: (tried := last_attempt(config.folder)) and tried.entry, "it is tried")
    node.kill()
    plan = plan_recovery(config, config.peers, fail_request=True)
    assert "INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SEL" in plan.text
    plan.carry_out()
    node = start(PRESENT, folder, *ALONE).ready()
    node.run("INSERT INTO t VALUES ('after')")
    assert node.run("SELECT a FROM t") == [["before"], ["after"]]
