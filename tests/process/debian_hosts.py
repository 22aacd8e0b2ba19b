"""Hosts as in :mod:`.hosts`, but without stand-ins: real Debian, with systemd as process 1, sshd, and pip.

Each host's root is an overlay on one directory that mmdebstrap built. The hosts' control groups are below a parent
that is created for the test and removed at the end. pip installs only from /wheels, which also has a clone of this
repository.
"""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

from tests.support.archives import PREVIOUS
from tests.versions.pairs import OLDEST

from .cluster import ROOT, wait_until
from .hosts import DEADLINE, Failed, Hosts

PACKAGES = "systemd,dbus,tzdata,ssh,sudo,rsync,python3,python3-venv,git,haproxy,nginx-light,iproute2"
WHEELS = ("django-tasks-db", "django-tasks", "gunicorn", "whitenoise", "hatchling", "uvicorn")

HOST = """
read -r pid _ </proc/self/stat
folder=$1 name=$2 debian=$3
mkdir "$folder/$name" "$folder/$name.work"
mount -t overlay -o "lowerdir=$debian/root,upperdir=$folder/$name,workdir=$folder/$name.work" overlay "$folder/root"
cd "$folder/root"
mount -t tmpfs -o mode=0755 dev dev
mkdir -p dev/pts dev/shm mnt/backups old wheels
for each in null random urandom zero tty; do touch dev/$each; mount --bind /dev/$each dev/$each; done
mount -t devpts -o newinstance,ptmxmode=0666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount --bind "$folder/backups" mnt/backups
mount --bind -o ro "$debian/wheels" wheels
echo "$name" | tr . - >etc/hostname
printf '[global]\\nno-index = true\\nfind-links = /wheels\\n' >etc/pip.conf
mkdir -p root/.ssh
cp "$debian/key" root/.ssh/id_ed25519
cp "$debian/key.pub" root/.ssh/authorized_keys
printf 'StrictHostKeyChecking accept-new\\nLogLevel ERROR\\n' >root/.ssh/config
pivot_root . old
cd /
umount --lazy old
echo "$pid"
exec env container=other setpriv --bounding-set=-sys_module,-sys_time,-sys_rawio,-mknod /lib/systemd/systemd \\
  --system </dev/null >/dev/null 2>&1
"""


def prepare(debian: Path) -> None:
    """Create the Debian directory if missing, and build the wheels of this checkout and of the tutorial."""
    debian.mkdir(exist_ok=True)
    if not (complete := debian / PACKAGES).exists():
        subprocess.run(["rm", "-rf", debian / "root"], check=True)
        options = [
            "--variant=apt",
            f"--include={PACKAGES}",
            '--customize-hook=chroot "$1" ssh-keygen -qN "" -t ed25519 -f /key',
        ]
        subprocess.run(["mmdebstrap", *options, "bookworm", debian / "root"], check=True)
        for name in ("key.pub", "key"):
            (debian / "root" / name).rename(debian / name)
        (debian / "root/etc/nginx/sites-enabled/default").unlink()
        complete.touch()
    wheels = debian / "wheels"
    subprocess.run(["rm", "-rf", wheels], check=True)
    pip = [sys.executable, "-m", "pip", "wheel", "--quiet", "--use-pep517", "--constraint", ROOT / "constraints.txt"]
    subprocess.run([*pip, "--wheel-dir", wheels, f"{ROOT}[certs,encryption]", *WHEELS], check=True)
    download = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps", "--dest", wheels]
    subprocess.run([*download, f"apsw=={OLDEST.apsw}"], check=True)
    subprocess.run(["cp", PREVIOUS, wheels], check=True)
    subprocess.run(["git", "clone", "--quiet", "--bare", "--no-local", ROOT, wheels / "raftsqlite.git"], check=True)


class DebianHosts(Hosts):
    """Hosts that run Debian. ``debian`` is a directory that :func:`prepare` has filled."""

    def __init__(self, folder: Path, debian: Path) -> None:
        self._debian = debian
        mounted = re.search(r"^\S+ (\S+) cgroup2 ", Path("/proc/mounts").read_text(), re.MULTILINE)
        own = re.search(r"^0::/(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
        assert mounted, "systemd needs the file system cgroup2"
        assert own
        self._groups = Path(mounted[1], own[1], f"raftsqlite-test-{os.getpid()}")
        super().__init__(folder)

    def destroy(self, address: str) -> None:
        self.run("ip link set wire down", on=address)
        self._kill(self._groups / address)
        self._holders.pop(address).communicate()

    def journals(self, lines: int = 40) -> str:
        command = f"journalctl --no-pager --unit=shop --lines={min(lines, 10**6)}"
        return "\n".join(self.run(command, on=name) for name in self._holders if name[0].isdigit())

    def close(self) -> None:
        if self._groups.exists():
            self._kill(self._groups)
        super().close()
        for folder, _, _ in os.walk(self._groups, topdown=False):
            Path(folder).rmdir()

    def _kill(self, group: Path) -> None:
        (group / "cgroup.kill").write_text("1")
        wait_until("the host's processes have ended", lambda: "populated 0" in (group / "cgroup.events").read_text())

    def _boot(self, name: str, *namespaces: str) -> None:
        (self._groups / name).mkdir(parents=True)
        join = ["sh", "-ec", 'echo 0 >"$0/cgroup.procs"; exec "$@"', str(self._groups / name)]
        unshare = ["unshare", "--mount", "--uts", "--ipc", "--cgroup", "--pid", "--fork", *namespaces]
        arguments = [str(self._folder), name, str(self._debian)]
        self._hold(name, [*join, *self._in_outer(), *unshare, "sh", "-ec", HOST, "sh", *arguments])
        wait_until(f"sshd runs on {name}", lambda: self._has_booted(name), DEADLINE, every=0.5)

    def _has_booted(self, name: str) -> bool:
        try:
            self.run("systemctl is-active ssh dbus", on=name)
        except Failed:
            return False
        return True
