"""The steps of a history, and the rules that hold after them.

Starting nodes takes longer than a step. So FAMILY consecutive seeds continue one history: each adds a step or two,
and then checks. A seed is repeated by running its family up to it.
"""

from __future__ import annotations

import random
import shutil
import sqlite3
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime
from itertools import count, groupby, pairwise
from pathlib import Path
from typing import TypeVar

from django.core.files.storage import storages

from django_raftsqlite.core.common.encryption import MAGIC, NO_KEY, new_key
from django_raftsqlite.ops.backups.places import Folder
from django_raftsqlite.ops.backups.taking import take_backup

from .bucket import PREFIX
from .sites import CLOCK, SEGMENT, Answer, Broken, Moment, Rows, Site, quick_nodes, require, rows_in

T = TypeVar("T")

FAMILY = 25
STEPS = {
    "write": 24,
    "back_up": 10,
    "prune": 10,
    "spoil_a_file": 10,
    "repair_the_files": 4,
    "restore": 4,
    "set_the_clock": 2,
    "add_a_key": 2,
    "drill": 2,
    "write_while_uploads_fail": 3,
    "add_strange_files": 2,
    "restart": 1,
    "restart_on_a_bad_segment": 2,
    "restart_while_the_storage_lies": 1,
    "edit_by_hand": 1,
    "edit_after_a_kill": 1,
    "rebuild": 1,
    "prune_on_a_copy": 1,
    "restore_past_a_rename": 1,
    "rebuild_after_an_edit": 1,
    "adopt_in_a_shared_directory": 1,
}


def run(seeds: range, done: Counter[str], *, verbose: bool = False) -> Iterator[tuple[int, Broken]]:
    """Yield each seed that breaks a rule, which ends its family. ``done`` counts the steps and the checks."""
    with quick_nodes():
        for family, members in groupby(seeds, lambda seed: seed // FAMILY):
            with tempfile.TemporaryDirectory() as folder, closing(World(Path(folder), done, verbose)) as world:
                seed = family * FAMILY
                try:
                    world.begin(random.Random(f"family {family}"))
                    for seed in range(family * FAMILY, max(members) + 1):
                        world.go_on(random.Random(seed))
                except Broken as failure:
                    yield seed, failure


class World:
    """One or two sites with one bucket."""

    def __init__(self, folder: Path, done: Counter[str], verbose: bool) -> None:
        self.folder = folder
        self.done = done
        self.verbose = verbose
        self.bucket = storages["backups"]
        self.bucket.reset()
        self.numbers = count()
        self.now = int(time.time()) - 40_000
        self.sites: list[Site] = []
        self.guests: list[Site] = []
        self.key: Path | None = None

    def close(self) -> None:
        for site in (*self.sites, *self.guests):
            site.stop()

    def pick(self, options: list[T]) -> T:
        """Choose with one random number. How many files there are depends on timing, and must not change the rest."""
        return options[int(self.chance.random() * len(options))]

    def say(self, *what: object) -> None:
        if self.verbose:
            print(*what)

    def new_path(self) -> Path:
        return self.folder / str(next(self.numbers))

    def tick(self, site: Site) -> None:
        self.now += 10
        CLOCK.now = self.now + site.offset

    def raft(self, site: Site, *arguments: object) -> Answer:
        answer = site.raft(*arguments)
        self.say(f"  {site.name}$ raft", *arguments, "\n   ", answer.text.strip().replace("\n", "\n    "))
        return answer

    def begin(self, chance: random.Random) -> None:
        self.chance = chance
        if chance.random() < 0.3:
            self.key = self.new_path()
            self.key.write_text(new_key())
        for name in "ab"[: chance.choice([1, 2])]:
            self.sites.append(site := Site(name, self.new_path(), self.bucket, self.key))
            self.tick(site)
            site.execute("CREATE TABLE t (x)")
            site.note_moment()
            self.tick(site)
            self.back_up(site)
            site.note_moment()

    def go_on(self, chance: random.Random) -> None:
        self.chance = chance
        site = chance.choice(self.sites)
        for step in chance.choices(list(STEPS), list(STEPS.values()), k=chance.choice([1, 2])):
            self.tick(site)
            self.say(f"{site.name}: {step} at {iso(CLOCK.now)}")
            self.done[step] += 1
            getattr(self, step)(site)
            self.say(" ", site.note_moment())
        self.check_promise(site)
        self.check_a_moment(site)
        self.check_encryption()

    # Steps ----------------------------------------------------------------------------------------------------

    def write(self, site: Site) -> None:
        if site.rows and self.chance.random() < 0.2:
            site.execute("DELETE FROM t WHERE x = ?", site.rows[0])
            site.rows = site.rows[1:]
        else:
            site.rows += (f"{site.name}{next(self.numbers)}",)
            site.execute("INSERT INTO t VALUES (?)", site.rows[-1])

    def back_up(self, site: Site, *arguments: object) -> None:
        before = set(self.bucket.listed())
        answer = self.raft(site, "backup", *arguments, *self.chance.choice([[], ["--compress"]]))
        require(answer.worked, "a bad file stops no backup", answer.text)
        new = [each for each in set(self.bucket.listed()) - before if each.endswith(".json")]
        require(new, "pruning keeps the newest backups", answer.text)
        site.note_backup(*new)

    def prune(self, site: Site) -> None:
        keep = self.chance.randint(1, 3)
        bad = dict(self.bucket.bad)
        before = site.reachable(site.archive)
        self.bucket.deleted.clear()
        self.back_up(site, "--keep", keep)
        for path in self.bucket.deleted:
            require(site.owns(path), "pruning removes only the site's own files", path)
            manifest = f"{path.removesuffix('.json')}.json"
            is_clear = bad.get(path) != "unreadable" and bad.get(manifest) not in {"unreadable", "damaged"}
            require(is_clear, "pruning removes nothing that it cannot read or understand", path)
        kept = site.kept_backups()
        if not site.had_wrong_clock or len({each.moment.archive for each in site.backups}) == 1:
            newest = [each for each in site.backups[-keep:] if each.path in self.bucket.deleted]
            require(all(f"{each.path}.json" in bad for each in newest), "pruning keeps the newest backups", newest)
        if not bad and not self.guests and not site.had_wrong_clock:
            require(len(kept) <= keep, "pruning removes the old backups", kept)
        self.check_log_of(site, before, bad)

    def check_log_of(self, site: Site, before: set[int], bad: dict[str, str]) -> None:
        """Check that each backup that has stayed still has its log, even if it cannot be read right now."""
        for path, moment, _ in site.kept_backups():
            if "missing" not in (bad.get(path), bad.get(f"{path}.json")):
                lost = [
                    found[0]
                    for found in filter(None, map(SEGMENT.fullmatch, self.bucket.deleted))
                    if found[1] == moment.archive and int(found[3]) > moment.index
                ]
                require(not lost, "pruning keeps the log of each kept backup", (path, lost))
        require(not before or site.reachable(site.archive), "pruning keeps the newest backups")

    def spoil_a_file(self, site: Site) -> None:
        """Spoil a backup, a manifest or a segment."""
        segments = [each for each in self.bucket.listed() if site.owns(each) and "/log/" in each]
        backups = [each for each in self.bucket.listed() if site.owns(each) and "/log/" not in each]
        if paths := self.chance.choice([segments, backups]):
            # The files' names are random, and their order in the history is not.
            path = self.pick([each for each in list(self.bucket.files) if each in paths])
            self.bucket.bad[path] = self.chance.choice(["unreadable", "damaged", "missing"])
            self.say(" ", path, "is", self.bucket.bad[path])

    def repair_the_files(self, _site: Site) -> None:
        """Bring back all but the missing files. Those are lost for good, with the other half of their backups."""
        with self.bucket.lock:
            for path in [each.removesuffix(".json") for each, fault in self.bucket.bad.items() if fault == "missing"]:
                self.bucket.files.pop(path, None)
                self.bucket.files.pop(f"{path}.json", None)
            self.bucket.bad.clear()

    def restore(self, site: Site) -> None:
        """Go back to the newest backup, or to a moment."""
        moment = self.pick_moment(site)
        newest = [each for each in site.backups if self.bucket.exists(f"{each.path}.json")]
        is_clear = not site.had_wrong_clock or self.has_backup(site)
        if newest and is_clear and self.chance.random() < 0.5:
            answer = self.raft(site, "restore", "--yes")
            is_due = all(map(self.bucket.is_sound, (newest[-1].path, f"{newest[-1].path}.json")))
            wanted = newest[-1].moment.rows
        elif self.has_backup(site):
            answer = self.raft(site, "restore", "--yes", "--to-index", moment.index)
            is_due = moment.index in site.reachable(site.archive) and self.is_level(site)
            wanted = moment.rows
        else:
            return
        require(answer.worked or not is_due, "a bad file stops no restore that does not need it", answer.text)
        rule = "a restore gives the state that it was asked for, or changes nothing"
        require(site.live_rows() == (wanted if answer.worked else site.rows), rule, answer.text)
        site.rows = site.live_rows()

    def set_the_clock(self, site: Site) -> None:
        site.offset = 0 if site.offset else self.chance.choice([-3603, -33, 37, 3607])
        site.had_wrong_clock = True

    def add_a_key(self, _site: Site) -> None:
        if self.key is not None:
            (draft := self.new_path()).write_text(new_key() + self.key.read_text())
            draft.replace(self.key)

    def drill(self, site: Site) -> None:
        answer = self.raft(site, "drill")
        backups = [each for each in site.kept_backups() if self.bucket.exists(f"{each.path}.json")]
        reachable = site.reachable(site.archive)
        if answer.worked:
            rule = "a drill passes only if the newest state can be restored"
            require(site.moments[-1].index in reachable, rule, answer.text)
        elif backups and not any(map(site.owns, self.bucket.bad)) and not site.edits and not site.had_wrong_clock:
            is_whole = reachable >= set(range(backups[-2:][0].moment.index, site.moments[-1].index + 1))
            rule = "another site's bad file fails no drill"
            require(not (is_whole and self.has_backup(site) and self.is_level(site)), rule, answer.text)

    def write_while_uploads_fail(self, site: Site) -> None:
        """A backup fails, and a restore to the present must not discard the writes that wait."""
        site.settle()
        self.bucket.uploads = self.chance.choice(["fail", "are cut"])
        self.write(site)
        site.note_moment()
        self.tick(site)
        if self.chance.random() < 0.3:
            require(not self.raft(site, "backup").worked, "a backup that was not stored fails")
        elif not site.had_wrong_clock:
            answer = self.raft(site, "restore", "--yes", "--to", iso(CLOCK.now))
            require(site.live_rows() == site.rows, "a restore discards no write from before its time", answer.text)
        self.bucket.uploads = "work"
        site.settle(despite_problems=True)

    def add_strange_files(self, site: Site) -> None:
        """Add files of other programs and later releases. A backup under the name of one must not touch it."""
        number = next(self.numbers)
        for name in (f"notes{number}.txt", f"log/{site.archive}/000000000000/{number}.entries.zst"):
            self.bucket.files[PREFIX + name] = b"strange"
        (fixture := self.folder / f"fixture{number}.json").write_text("strange")
        self.raft(site, "backup", fixture.with_suffix(""))
        require(fixture.exists(), "a backup leaves other programs' files alone")

    def restart(self, site: Site) -> None:
        site.stop()
        site.settle(despite_problems=True)

    def restart_on_a_bad_segment(self, site: Site) -> None:
        """A new leader looks at the newest segment first."""
        newest = [each for each in self.bucket.listed() if site.owns(each) and site.archive in each][-1:]
        self.bucket.bad.update(dict.fromkeys(newest, self.chance.choice(["unreadable", "damaged", "missing"])))
        self.restart(site)
        self.write(site)
        site.settle(despite_problems=True)

    def restart_while_the_storage_lies(self, site: Site) -> None:
        if self.bucket.bad:
            return
        site.outgrow_the_log()
        before = site.reachable(site.archive)
        site.stop()
        self.bucket.lies = True
        site.settle()
        self.bucket.lies = False
        site.settle(despite_problems=True)
        require(before <= site.reachable(site.archive), "a storage's wrong answer destroys no part of the archive")

    def edit_by_hand(self, site: Site) -> None:
        site.stop()
        self.edit(site)
        deadline = time.monotonic() + 30
        while site.status()["archive"]["name"] == site.archive:
            assert time.monotonic() < deadline, "no new archive begins"
            time.sleep(0.001)

    def edit_after_a_kill(self, site: Site) -> None:
        site.execute("DELETE FROM t WHERE x IS NULL")
        last = site.note_moment()
        folder = shutil.copytree(site.folder, self.new_path(), ignore=shutil.ignore_patterns("*sock*"))
        self.bucket.uploads = "fail"
        site.stop()
        self.bucket.uploads = "work"
        site.move(folder)
        self.edit(site)
        site.edits.append((last.archive, last.index))
        self.tick(site)
        site.execute("DELETE FROM t WHERE x IS NULL")
        site.settle(despite_problems=True)

    def edit(self, site: Site) -> None:
        site.rows += (f"edit{next(self.numbers)}",)
        with closing(sqlite3.connect(site.config.name)) as connection, connection:
            connection.execute("INSERT INTO t VALUES (?)", site.rows[-1:])

    def rebuild(self, site: Site) -> None:
        """Restore onto an empty machine, which may have the key only on its command line."""
        if len(self.sites) > 1 or self.guests or site.had_wrong_clock or site.edits or not self.has_backup(site):
            return
        new = Site("new", self.new_path(), self.bucket, self.key)
        self.guests.append(new)
        if self.key and self.chance.random() < 0.5:
            new.config = replace(new.config, backup_key=NO_KEY)
        is_keyless = self.key and not new.config.backup_key
        answer = self.raft(new, "restore", *(["--key", self.key] if is_keyless else []))
        is_due = site.moments[-1].index in site.reachable(site.archive) and not is_keyless and not self.bucket.bad
        require(answer.worked or not is_due, "a bad file stops no restore that does not need it", answer.text)
        if answer.worked:
            new.settle()
            if self.has_listed_backup(site):
                require(new.live_rows() == site.rows, "a rebuilt site has all archived writes", answer.text)
            self.go_on_beside(site, new)
        new.stop()

    def rebuild_after_an_edit(self, site: Site) -> None:
        """Lose the site before its new archive has a backup."""
        if len(self.sites) > 1 or self.guests or not self.is_untroubled(site):
            return
        self.edit_by_hand(site)
        site.note_moment()
        self.tick(site)
        self.write(site)
        site.note_moment()
        new = Site("new", self.new_path(), self.bucket, self.key)
        self.guests.append(new)
        answer = self.raft(new, "restore")
        new.stop()
        require(not answer.worked or site.archive in answer.text, "a rebuild names the writes it lacks", answer.text)

    def restore_past_a_rename(self, site: Site) -> None:
        if not self.is_untroubled(site):
            return
        table = f"ids{next(self.numbers)}"
        site.execute(f"CREATE TABLE {table} (id INTEGER PRIMARY KEY AUTOINCREMENT)")
        site.execute(f"INSERT INTO {table} DEFAULT VALUES")
        moment = site.note_moment()
        site.execute(f"ALTER TABLE {table} RENAME TO renamed_{table}")
        site.execute(f"INSERT INTO renamed_{table} DEFAULT VALUES")
        site.note_moment()
        answer = self.raft(site, "restore", "--yes", "--to-index", moment.index)
        if answer.worked and "are not all known" not in answer.text:
            site.execute(f"INSERT INTO {table} DEFAULT VALUES")
            require(site.live_rows(f"SELECT id FROM {table}") == (1, 3), "no id is given out twice", answer.text)

    def go_on_beside(self, site: Site, new: Site) -> None:
        """The replaced site still runs. Its later states are not the new site's."""
        new.rows = new.live_rows()
        self.tick(site)
        self.write(new)
        new.settle()
        for _ in range(2):
            self.tick(site)
            self.write(site)
            site.note_moment()
        answer = self.raft(new, "restore", "--yes", "--to", iso(CLOCK.now - 5))
        require(new.live_rows() == new.rows, "a restore gives no state of another site", answer.text)

    def prune_on_a_copy(self, site: Site) -> None:
        """Start a copy of the site's folder, which finds the site's later writes in the archive."""
        if self.bucket.bad or self.guests or not self.has_backup(site):
            return
        site.stop()
        copy = Site("copy", self.new_path(), self.bucket, self.key)
        self.guests.append(copy)
        shutil.copytree(site.folder, copy.folder, dirs_exist_ok=True)
        for _ in range(3):
            self.write(site)
            site.note_moment()
            self.tick(site)
        before = site.reachable(site.archive)
        self.write(copy)
        copy.settle(despite_problems=True)
        self.raft(copy, "backup", "--keep", 1)
        copy.stop()
        require(before <= site.reachable(site.archive), "a copy's pruning takes nothing from the site")

    def adopt_in_a_shared_directory(self, site: Site) -> None:
        """The project's other database keeps its backup in the directory that the site adopts and prunes."""
        (directory := self.new_path()).mkdir()
        other = Site("files", self.new_path(), self.bucket, None)
        other.config = replace(other.config, archive=None)
        try:
            other.execute("CREATE TABLE t (x)")
            theirs = directory / take_backup("files", other.config, Folder(directory)).file
        finally:
            other.stop()
        self.tick(site)
        self.raft(site, "backup", directory)
        self.raft(site, "backups", directory, "--adopt", "*")
        self.raft(site, "backup", directory, "--keep", 1, "--compress")
        require(theirs.exists(), "pruning removes no backup of another alias")

    # Rules ----------------------------------------------------------------------------------------------------

    def has_backup(self, site: Site) -> bool:
        """Return whether an index means one of the current archive, which is so once that has the newest backup."""
        return site.backups[-1].moment.archive == site.archive and self.has_listed_backup(site)

    def is_untroubled(self, site: Site) -> bool:
        return not (self.bucket.bad or site.had_wrong_clock or site.edits) and self.has_backup(site)

    def has_listed_backup(self, site: Site) -> bool:
        own = [each.path for each in site.kept_backups() if each.moment.archive == site.archive]
        return any(self.bucket.exists(f"{path}.json") for path in own)

    def is_level(self, site: Site) -> bool:
        return not site.settle()["archive"]["problem"]

    def pick_moment(self, site: Site) -> Moment:
        return self.prefer_kept(site, [each for each in site.moments if each.archive == site.archive])

    def prefer_kept(self, site: Site, moments: list[Moment]) -> Moment:
        """Choose a moment, mostly one since the oldest backup that pruning has left."""
        oldest = min((each.moment.index for each in site.kept_backups()), default=0)
        kept = [each for each in moments if each.index >= oldest]
        return self.pick(kept if self.chance.random() < 0.85 and kept else moments)

    def check_promise(self, site: Site) -> None:
        """The status sees all but damage within a file, and that a file cannot be read."""
        files = None
        # An archiver that has reported a problem may mend it meanwhile. Both sides must see the same files.
        while files != (files := (self.bucket.listed(), len(self.bucket.deleted))):
            promised = site.promised()
            expected = site.reachable(site.archive, trusting=True)
        asked = {each.index for each in site.moments if each.archive == site.archive}
        wrong = (promised - expected) & asked
        require(not wrong, "the status promises only what the files lead to", sorted(wrong))
        if "restorable" in site.status()["archive"]:
            left_out = (expected - promised) & asked
            require(not left_out, "the status promises all that the files lead to", sorted(left_out))

    def check_a_moment(self, site: Site) -> None:
        if self.chance.random() < 0.5 and self.has_backup(site):
            moment = self.pick_moment(site)
            answer, rows = self.export(site, "--to-index", moment.index)
            is_due = moment.index in site.reachable(site.archive) and self.is_level(site)
            allowed = [moment.rows]
        else:
            moment = self.prefer_kept(site, site.moments)
            answer, rows = self.export(site, "--to", iso(moment.clock + 1))
            is_due = self.is_due_by_time(site, moment)
            allowed = states_at(site.moments, moment.clock + 1)
        self.done["restored exactly" if answer.worked else "refused"] += 1
        require(answer.worked or not is_due, "a bad file stops no restore that does not need it", answer.text)
        rule = "a restore gives the state that it was asked for"
        require(not answer.worked or rows in allowed, rule, (moment, rows, answer.text))

    def is_due_by_time(self, site: Site, moment: Moment) -> bool:
        """A time also needs the entries after it, whose clocks show that the state is the one."""
        if site.had_wrong_clock or site.edits or moment.archive != site.archive or not self.is_level(site):
            return False
        following = site.moments[site.moments.index(moment) :][:2][-1]
        if following != moment and following.clock == moment.clock:
            return False
        spoiled = filter(None, map(SEGMENT.fullmatch, self.bucket.bad))
        ranges = [(int(each[2]), int(each[3])) for each in spoiled if each[1] == moment.archive]
        is_dated = not any(first <= following.index and last > moment.index for first, last in ranges)
        return is_dated and site.reachable(moment.archive) >= set(range(moment.index, following.index + 1))

    def export(self, site: Site, *arguments: object) -> tuple[Answer, Rows | None]:
        answer = self.raft(site, "restore", *arguments, "--into", path := self.new_path())
        rows = rows_in(path) if answer.worked else None
        path.unlink(missing_ok=True)
        return answer, rows

    def check_encryption(self) -> None:
        if self.key is not None:
            for path in self.bucket.listed():
                if SEGMENT.fullmatch(path) or path.endswith((".sqlite3", ".gz", ".age")):
                    data = self.bucket.files.get(path, MAGIC)
                    require(data.startswith(MAGIC), "a site with a key stores nothing plain", path)


def iso(clock: int) -> str:
    return datetime.fromtimestamp(clock, UTC).isoformat()


def states_at(moments: list[Moment], clock: int) -> list[Rows]:
    """Return the state at a time, or several if a clock was wrong."""
    before = [earlier.rows for earlier, later in pairwise(moments) if earlier.clock <= clock < later.clock]
    return before + [moments[-1].rows] * (moments[-1].clock <= clock)
