"""Servers without swarmpy: a real sshd in network, mount and PID namespaces, with stand-ins for systemctl and apt-get.

What is installed on them ends with them. The user's machine is in the same test network, and nothing else is reachable.
"""

from __future__ import annotations

import platform
import shlex
import shutil
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from types import MappingProxyType

from scripts.cluster import Namespaces, blocking_until
from scripts.cluster.internet import Internet
from swarmpy import __version__
from swarmpy.client.contexts import SshHost
from swarmpy.provision.archive import Manifest, pack
from tests.support import needs
from tests.support.installations import write_launchers
from tests.support.sshd import Laptop, generate_key, write_script

_BOOT = """
set -eu
mount -t tmpfs -o size=2g disk "$1/disk"
for directory in /etc /opt /usr/local/bin; do
    upper=$1/disk/upper$directory work=$1/disk/work$directory
    mkdir -p "$upper" "$work"
    mount -t overlay -o "lowerdir=$directory,upperdir=$upper,workdir=$work" overlay "$directory"
done
mount -t tmpfs -o size=2g state /var/lib
mount -t tmpfs run /run
mkdir -p /run/sshd /run/systemd/system /etc/systemd/system
rm -rf /opt/swarmpy /usr/local/bin/swarmpy /usr/local/bin/swarmpyd /etc/default/swarmpyd
echo "$2" >/proc/sys/kernel/hostname
echo 'guest:*:4711:4711::/:/bin/sh' >>/etc/passwd
cp "$1/authorized_keys" /etc/authorized_keys
chmod 644 /etc/authorized_keys
"$3" -D -e -f "$1/config" &
wait
"""
_SYSTEMCTL = """
case "$*" in
"enable --quiet --now swarmpyd")
    flock --nonblock /var/lib/swarmpy/lock true 2>/dev/null || [ ! -d /var/lib/swarmpy ] || exit 0
    . /etc/default/swarmpyd
    setsid /usr/local/bin/swarmpyd --containerd=$containerd $SWARMPYD_OPTIONS </dev/null >>/run/swarmpyd.log 2>&1 &
    until /usr/local/bin/swarmpy info >/dev/null 2>&1; do sleep 0.2; done ;;
daemon-reload) ;;
disable*) rm -f "/run/enabled-$4" ;;
*) exit 1 ;;
esac
"""


def make_archive(directory: Path, version: str = __version__) -> Path:
    """Return a release archive whose Python is the one that runs the tests."""
    release = directory / f"release-{version}"
    write_script(release / "python/bin/python3", f'exec {sys.executable} "$@"')
    write_launchers(release)
    write_script(release / "bin/restic", 'exec restic "$@"')
    return pack(release, Manifest(version, platform.machine(), "2.17"), directory)


class Server:
    def __init__(
        self,
        directory: Path,
        network: Namespaces | Internet,
        number: int,
        laptop: Laptop,
        *,
        containers: bool = False,
        environ: Mapping[str, str] = MappingProxyType({}),
    ) -> None:
        """Boot the server. `environ` is added to the environment of its logins, and so of its node."""
        self.name, self.address = f"server{number}", network.address(number)
        self.login = str(SshHost(self.address, "root"))
        self.programs = directory / "bin"
        (directory / "disk").mkdir(parents=True)
        write_script(self.programs / "systemctl", f"containerd={'' if containers else 'off'}{_SYSTEMCTL}")
        write_script(self.programs / "apt-get", "true")
        write_script(self.programs / "apt-cache", "true")
        write_script(self.programs / "apt-mark", "true")
        (directory / "authorized_keys").write_text(laptop.public_key)
        with laptop.known_hosts.open("a") as file:
            file.write(f"{self.address} {generate_key(directory / 'host_key')}")
        variables = {"HOME": "/run", "PATH": f"{self.programs}:/usr/local/bin:/usr/bin:/bin", **environ}
        (directory / "config").write_text(
            f"HostKey {directory}/host_key\nPidFile none\nStrictModes no\nAuthorizedKeysFile /etc/authorized_keys\n"
            f"PermitUserRC no\nSetEnv {' '.join(map('='.join, variables.items()))}\n"
        )
        self._log = log = directory / "log"
        sshd = Path(shutil.which("sshd") or "sshd").resolve()
        isolate = ("unshare", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc")
        command = (*network.locate(number).nsenter, *isolate, "sh", "-c", _BOOT, "sh", directory, self.name, sshd)
        with log.open("wb") as file:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
        blocking_until(lambda: "Server listening" in log.read_text(), what=f"sshd listens (see {log})")
        for program, path in needs.unpacked_programs().items():  # logins do not inherit this run's PATH
            self.run(f"ln -sf {shlex.quote(path)} /usr/local/bin/{program}")

    def path(self, name: str) -> Path:
        """Return the path of one of the server's files."""
        return Path(f"/proc/{self._process.pid}/root{name}")

    def run(self, script: str, *, in_pid_namespace: bool = False) -> str:
        """Run a shell script in the server's network and mount namespaces."""
        pids = (f"--pid=/proc/{self._process.pid}/ns/pid_for_children",) if in_pid_namespace else ()
        command = ("nsenter", f"--target={self._process.pid}", "--net", "--mount", *pids, "/bin/sh", "-c", script)
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout

    def give_guest_sudo(self, password: str) -> None:
        """Make the user `guest` an administrator, as a distribution's installer does."""
        self.path("/etc/sudoers").write_text(
            f"Defaults !fqdn, secure_path={self.programs}:/usr/local/bin:/usr/bin:/bin\nguest ALL=(ALL) ALL\n"
        )
        self.run(f"/usr/sbin/pwconv && echo '127.0.0.1 {self.name}' >/etc/hosts")
        self.run(f"printf 'guest:%s\\n' {shlex.quote(password)} | /usr/sbin/chpasswd")

    def logins(self) -> int:
        return self._log.read_text().count("Accepted publickey")

    def hide(self, program: str) -> None:
        """Make the server lack a program that this machine may have."""
        self.run(
            f"for f in /usr/*bin/{program} /usr/local/*bin/{program}; do [ ! -f $f ] || mount -B /dev/null $f; done"
        )

    def power_off(self) -> None:
        self._process.kill()
        self._process.wait()
