"""Keys, settings and machines change at random. No row gets readable, and no missing key goes unnoticed."""

from __future__ import annotations

import json
import random
import re
import shutil
from contextlib import ExitStack, suppress

import pyrage
import pytest

from django_raftsqlite.core.common.encryption import MAGIC, new_key
from tests.support.nodes import eventually
from tests.support.ports import free_ports
from tests.support.seeds import choose_seed

from .backed_up_site import ALONE, RunningStore, directory, readable


class Operator:
    """Somebody careless, who runs a site on some machines. Each machine has its own settings and file of keys."""

    STEPS = ("back_up", "rotate", "replace_key", "lose_key", "find_keys", "change_settings", "restore", "lose_all")

    def __init__(self, folder, count, chance):
        self.folder, self.chance, self.machines = folder, chance, range(count)
        self.addresses = [f"127.0.0.1:{port}" for port in free_ports(count)]
        self.sites, self.stacks = {}, [ExitStack() for _ in self.machines]
        self.named = [True] * count  # whether a machine's settings name its file
        self.saved = folder / "saved.key"
        self.saved.write_text(new_key())
        for machine in self.machines:
            shutil.copy(self.saved, self.key(machine))

    def key(self, machine):
        return self.folder / f"{machine}.key"

    def start(self, *machines):
        for machine in machines:
            self.stacks[machine].close()
            settings = ALONE + f"OPTIONS['archive']['key'] = '{self.key(machine)}'\n" * self.named[machine]
            if len(self.machines) > 1:
                settings += (
                    f"OPTIONS.update(node='{self.addresses[machine]}', peers={self.addresses}, secret='s' * 50)"
                )
            site = RunningStore(self.folder / f"machine{machine}", directory(self.folder / "kept"), settings)
            self.sites[machine] = self.stacks[machine].enter_context(site)
        for machine in machines:
            self.sites[machine]("connection.cursor().close()")
        for machine in machines:
            self.sites[machine].raft("status --wait 120")

    def close(self):
        for stack in self.stacks:
            stack.close()

    def attempt(self, machine, line):
        """Run a command that may be refused, but only for a reason that concerns keys or absent backups."""
        status, said = self.sites[machine](f"raft({line.split()!r})")
        print(f"$ raft {line}\n{said}")
        assert status == 0 or re.search("key|no backup|--from", said), said

    def back_up(self, machine):
        self.attempt(machine, self.chance.choice(["backup", "backup --compress", "backup --keep 2"]))

    def rotate(self, machine, *, keep=True):
        key = new_key()
        self.saved.write_text(key + self.saved.read_text())
        for each in self.chance.choice([[machine], self.machines]):
            self.put(each, key + (self.key(each).read_text() if keep and self.key(each).exists() else ""))

    def put(self, machine, text):
        (self.folder / "new").write_text(text)
        (self.folder / "new").replace(self.key(machine))

    def replace_key(self, machine):
        self.rotate(machine, keep=False)

    def lose_key(self, machine):
        self.key(machine).unlink(missing_ok=True)

    def find_keys(self, _machine):
        """Give all machines all keys. An old one may come first, and so encrypt again."""
        keys = re.findall("AGE-SECRET.*\n", self.saved.read_text())
        self.chance.shuffle(keys)
        for each in self.machines:
            self.put(each, "".join(keys))

    def change_settings(self, machine):
        self.named[machine] = not self.named[machine]
        self.start(machine)

    def restore(self, machine):
        self.attempt(machine, "restore --yes" + self.chance.choice(["", f" --key {self.saved}"]))

    def lose_all(self, machine):
        self.close()
        for each in self.machines:
            shutil.rmtree(self.folder / f"machine{each}")
        self.named = [self.chance.random() < 0.6] * len(self.machines)
        self.start(*self.machines)
        self.attempt(machine, f"restore --key {self.saved}")
        self.sites[machine]("migrate()")

    def write(self, machine):
        """Writes always work. Wait until this one is archived, or the leader says why it is not."""
        site = self.sites[machine]
        index = site("Customer.objects.create(name='MARKER')", "node_status()['applied_index']")
        eventually(
            lambda: (archive := site("node_status()['archive']"))["problem"] or (archive["index"] or 0) >= index,
            "the write is archived or refused",
        )

    def unopened(self, machine):
        """Try the machine's keys on every file, and return those that stay closed."""
        text = self.key(machine).read_text() if self.named[machine] and self.key(machine).exists() else ""
        keys = [pyrage.x25519.Identity.from_str(each) for each in re.findall("AGE-SECRET.*", text)]
        found = set()
        for path in (self.folder / "kept").rglob("*.*"):
            if (data := path.read_bytes()).startswith(MAGIC):
                found.add(path)
                with suppress(pyrage.DecryptError):
                    pyrage.decrypt(data, keys)
                    found.remove(path)
        return found

    def named_in(self, text):
        found = {path for path in (self.folder / "kept").rglob("*.age") if f"{path.name} needs" in text}
        for first, last, folder in re.findall(r"the segments (\d+) to (\d+) in (\S+)", text):
            segments = (self.folder / "kept/raftsqlite/default" / folder).rglob("*.gz")
            found |= {path for path in segments if int(first) <= int(path.name[:20]) <= int(last)}
        return found

    def check(self, machine):
        site = self.sites[machine]

        def names_the_same(text):
            return self.named_in(text) == self.unopened(machine)

        def status():
            unopened = json.loads(site("raft(['status', '--format=json'])")[1])["archive"]["unopened"]
            return "; ".join(unopened.get(site("node_status()['node']"), ()))

        eventually(lambda: names_the_same(status()), "the status names the files that stay closed", 60)
        eventually(lambda: names_the_same(site("raft(['backups'])")[1]), "the list names them")
        listed = json.loads(site("raft(['backups', '--format=json'])")[1])
        assert names_the_same(" ".join(each["problem"] or "" for each in listed))
        if self.unopened(machine):
            assert "cannot open some kept files" in site.raft("status")
            said = site.raft("drill", status=1)
            assert names_the_same(said) or f"{self.key(machine)} cannot be read" in said
        assert not readable(self.folder / "kept", b"MARKER")


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("count", "rounds"), [(1, 1), *(pytest.param(*each, marks=pytest.mark.soak) for each in [(1, 6), (3, 3)])]
)
def test_no_row_gets_readable_and_every_file_without_a_key_is_named(tmp_path, count, rounds):
    chance = random.Random(choose_seed())
    operator = Operator(tmp_path, count, chance)
    steps = [*Operator.STEPS, "back_up", "back_up"] * rounds
    chance.shuffle(steps)
    try:
        operator.start(*operator.machines)
        operator.sites[0]("migrate()")
        operator.sites[0].raft("backup")
        for step in steps:
            machine = chance.choice(operator.machines)
            print(f"== {step} on {machine}")
            getattr(operator, step)(machine)
            operator.write(machine)
            operator.check(machine)
    finally:
        operator.close()
