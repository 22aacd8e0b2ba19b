"""Hosts with separate networks, processes and file systems, on which the manual's commands run as printed.

All hosts are inside one outer set of namespaces, which has no link to this machine's network and ends with the test.
A host's root is a tmpfs. A host sees this machine's programs, but can change nothing outside the test's folder.
``systemctl`` is :mod:`.systemctl`, and ``ssh`` enters the other host's namespaces. :data:`STAND_INS` has the other
replaced commands.
"""

from __future__ import annotations

import ctypes
import errno
import os
import pty
import select
import shlex
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.support.deadlines import scaled

from .cluster import ROOT
from .namespaces import NotAllowed

PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
ENVIRONMENT = {"PATH": PATH, "HOME": "/root", "LANG": "C.UTF-8"}
DEADLINE = 120.0
COMMAND_DEADLINE = 900.0
SHOWN = 60
"""The number of lines of each command's output that the report of a failed test shows."""
CLONE_NEWNET = 0x40000000
WORKSTATION = "10.0.255.1"

# Both scripts print the shell's process id, as seen by the parent, and run until standard input closes.
OUTER = f"""
read -r pid _ </proc/self/stat
mount -t proc proc /proc
ip link set lo up
ip link add bridge type bridge
ip address add {WORKSTATION}/16 dev bridge
ip link set bridge up
echo "$pid"
cat
"""
HOST = """
read -r pid _ </proc/self/stat
folder=$1 name=$2; shift 2
mount -t tmpfs -o mode=0755 root "$folder/root"
cd "$folder/root"
mkdir -p dev/shm hosts mnt/backups old proc root run srv tmp var/lib var/log var/tmp
chmod 1777 dev/shm tmp var/tmp
for each in bin etc lib lib64 sbin usr; do
  if [ -L /$each ]; then cp -P /$each .; elif [ -d /$each ]; then
    mkdir -p $each .layers/$each/upper .layers/$each/work
    mount -t overlay -o lowerdir=/$each,upperdir=.layers/$each/upper,workdir=.layers/$each/work overlay $each
  fi
done
for each in null random urandom zero; do touch dev/$each; mount --bind /dev/$each dev/$each; done
ln -s /proc/self/fd dev/fd
for each; do mkdir -p ".$each"; mount --bind -o ro "$each" ".$each"; done
mount --bind "$folder/backups" mnt/backups
mount --bind "$folder/hosts" hosts
mount -t proc proc proc
pivot_root . old
cd /
umount --lazy old
hostname "$name"
ln -sf /hosts/ssh /hosts/systemctl /hosts/systemd-run /hosts/journalctl /hosts/python3 /usr/local/bin/
echo "$pid" >"/hosts/$name.pid"
echo "$pid"
cat
"""
SSH = """#!/bin/sh
while :; do case $1 in -t) shift ;; -l | -o) shift 2 ;; *) break ;; esac; done
pid=$(cat "/hosts/${1#root@}.pid") || exit 255
shift
exec nsenter --target "$pid" --mount --net --pid --uts sh -c "cd /root; $*"
"""
STAND_INS = {
    "journalctl": '#!/bin/sh\ntail -n 25 "/hosts/$(hostname).log"\n',
    # There is no package index, so every new virtualenv links to the tests' virtualenv, and pip does nothing.
    "python3": f"""#!/bin/sh
[ "$1 $2" = "-m venv" ] || exec {os.path.realpath(sys.executable)} "$@"
mkdir -p "$3/bin"
ln -s {sys.prefix}/lib {sys.prefix}/pyvenv.cfg "$3"
ln -s {sys.prefix}/bin/python {sys.prefix}/bin/gunicorn "$3/bin"
ln -s /bin/true "$3/bin/pip"
""",
}


class Failed(Exception):
    """The error raised when a command fails. The message contains the command's output."""


class Hosts:
    """A workstation and the hosts that :meth:`add` connects. The constructor raises NotAllowed if the setup fails."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._holders: dict[str, subprocess.Popen[str]] = {}
        self._pids: dict[str, str] = {}
        for name in ("root", "backups", "hosts"):
            (folder / name).mkdir(mode=0o755)
        systemctl = (
            f"#!{os.path.realpath(sys.executable)} -IS\n{Path(__file__).with_name('systemctl.py').read_text()}"
        )
        for name, text in {"ssh": SSH, "systemctl": systemctl, "systemd-run": systemctl, **STAND_INS}.items():
            (folder / "hosts" / name).write_text(text)
            (folder / "hosts" / name).chmod(0o755)
        try:
            self._hold("outer", ["unshare", "--net", "--mount", "--pid", "--fork", "sh", "-ec", OUTER])
            self._boot("workstation")
        except (OSError, Failed) as error:
            self.close()
            raise NotAllowed(str(error)) from error

    def add(self, address: str) -> None:
        """Boot a new host, and connect the host to the network at ``address``."""
        self._boot(address, "--net", "--pid", "--fork")
        link = f"to{len(self._pids)}"
        wire = f"ip link add {link} type veth peer name wire netns {self._pids[address]}"
        script = f"{wire}; ip link set {link} master bridge up"
        subprocess.run([*self._in_outer(), "sh", "-ec", script], env=ENVIRONMENT, check=True)
        self.run(f"ip link set lo up; ip address add {address}/16 dev wire; ip link set wire up", on=address)

    def destroy(self, address: str) -> None:
        """Remove a host permanently. The link goes down first, so that no peer sees the connections close."""
        self.run("ip link set wire down", on=address)
        (self._folder / "hosts" / f"{address}.pid").unlink()
        self._holders.pop(address).communicate(timeout=scaled(DEADLINE))

    def run(self, script: str, *, on: str = "workstation", answers: Mapping[str, str] | None = None) -> str:
        """Run a script as root in a terminal, and return the output. ``answers`` maps prompts to the text to type."""
        enter = ["nsenter", "--target", self._pids[on], "--mount", "--net", "--pid", "--uts"]
        print(time.strftime("%X"), f"{on}#", script)
        ours, theirs = pty.openpty()
        try:
            command = [*self._in_outer(), *enter, "sh", "-ec", f"cd /root\n{script}"]
            process = subprocess.Popen(
                command, stdin=theirs, stdout=theirs, stderr=theirs, env=ENVIRONMENT, start_new_session=True
            )
        finally:
            os.close(theirs)
        try:
            said = _converse(ours, dict(answers or {}))
        except BaseException:
            process.kill()
            raise
        finally:
            os.close(ours)
            status = process.wait()
        print(*said.splitlines()[:SHOWN], sep="\n")
        if status:
            raise Failed(f"exit status {status} on {on} of:\n{script}\n{said}")
        return said

    def write(self, path: str, text: str, *, on: str = "workstation") -> None:
        """Append to a file of a host."""
        self.run(f"printf %s {shlex.quote(text)} >>{shlex.quote(path)}", on=on)

    def enter_network(self) -> None:
        """Move the calling thread permanently into the workstation's network namespace."""
        with Path(f"/proc/{self._pids['outer']}/ns/net").open() as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET):
                raise OSError(ctypes.get_errno(), "setns")

    def journals(self, lines: int = 40) -> str:
        """Return the end of each service's output."""
        paths = sorted((self._folder / "hosts").glob("*.log"))
        return "\n".join(f"{path.stem}: {line}" for path in paths for line in path.read_text().splitlines()[-lines:])

    def close(self) -> None:
        """Shut down all hosts. The kernel kills all processes of a PID namespace when the first process exits."""
        while self._holders:
            self._holders.popitem()[1].communicate(timeout=scaled(DEADLINE))

    def _in_outer(self) -> list[str]:
        return ["nsenter", "--target", self._pids["outer"], "--mount", "--net", "--pid"]

    def _boot(self, name: str, *namespaces: str) -> None:
        visible = sorted({str(ROOT), sys.prefix, sys.base_prefix} - {"/usr", "/usr/local"})
        unshare = ["unshare", "--mount", "--uts", *namespaces]
        self._hold(name, [*self._in_outer(), *unshare, "sh", "-ec", HOST, "sh", str(self._folder), name, *visible])

    def _hold(self, name: str, command: Sequence[str]) -> None:
        holder = self._holders[name] = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            env=ENVIRONMENT,
        )
        assert holder.stdout is not None
        line = holder.stdout.readline().strip()
        if not line.isdigit():
            raise Failed(line)
        self._pids[name] = line


def _converse(terminal: int, answers: dict[str, str]) -> str:
    said, deadline = "", time.monotonic() + scaled(COMMAND_DEADLINE)
    while select.select([terminal], [], [], max(deadline - time.monotonic(), 0))[0]:
        try:
            said += os.read(terminal, 65536).decode(errors="replace").replace("\r", "")
        except OSError as error:
            if error.errno != errno.EIO:  # EIO means that no process has the terminal open any more
                raise
            return said
        for prompt in [prompt for prompt in answers if prompt in said.rpartition("\n")[2]]:
            os.write(terminal, f"{answers.pop(prompt)}\n".encode())
    raise TimeoutError(f"no end after:\n{said}")
