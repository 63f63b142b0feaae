"""Requirements that tests declare with `@pytest.mark.needs(...)`, and how to meet each.

For `.ci/run`, `python -m tests.support.needs apt|conda|base` prints the packages of the table, or the base programs.
"""

from __future__ import annotations

import enum
import functools
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from scripts.cluster.network import can_make_namespaces
from swarmpy.worker.network.esp.support import encryption_unsupported_reason
from swarmpy.worker.network.link.support import networking_unsupported_reason

ROOT: Final = Path(__file__).parents[2]
DOCKER_CLIENTS: Final = os.environ.get("SWARMPY_DOCKER_CLIENTS", "/opt/docker-clients/bin")
"""The directory with the programs from conda-forge, such as the newest Docker CLI. Tests prefer it to PATH."""
SEARCH_PATH: Final = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
BASE_PROGRAMS: Final = frozenset(
    """
    git make python3 sh bash awk cmp diff find grep gzip sed tar xargs
    [ base64 basename cat chgrp chmod chown chroot cp cut date dd df dirname du echo env expr false head id ln ls mkdir
    mkfifo mktemp mv nice nohup printenv printf pwd readlink realpath rm rmdir seq sha256sum sleep sort stat stty sync
    tail tee test timeout touch tr true truncate tty uname uniq wc whoami yes
    fallocate findmnt flock fsfreeze losetup mount mountpoint nsenter prlimit setpriv setsid umount unshare
    """.split()  # noqa: SIM905 (a literal would take a line for each name)
)
"""What every test may use: the prerequisites of the project, and programs that a minimal Debian has."""


class Source(enum.Enum):
    """Where a requirement comes from. The value introduces its remedies in the summary."""

    ROOT = "run as"
    APT = "apt-get install"
    CONDA = "micromamba install -c conda-forge"
    KERNEL = "use a kernel with"
    BUILD = "run `make clean dev` with"
    GIT = "use a clone with"


@dataclass(frozen=True)
class Need:
    """One requirement.

    Attributes:
        remedy: the package to install, or a few words that complete the text of `source`.
        programs: the executables that it provides.
        probe: returns whether it is met; called only if `programs` and `includes` are.
        includes: names of other requirements that it implies.
    """

    source: Source | None = None
    remedy: str = ""
    programs: tuple[str, ...] = ()
    probe: Callable[[], bool] | None = None
    includes: tuple[str, ...] = ()


def _apt(package: str, *programs: str) -> Need:
    return Need(Source.APT, package, programs)


def _python_package(package: str, module: str) -> Need:
    """A module of the distribution's Python, which tests mount into containers."""
    return Need(Source.APT, package, probe=Path("/usr/lib/python3/dist-packages", module).exists)


def _group(*names: str) -> Need:
    return Need(includes=names)


def _kernel(feature: str, probe: Callable[[], bool], *includes: str) -> Need:
    return Need(Source.KERNEL, feature, probe=probe, includes=includes)


def _succeeds(*command: str) -> bool:
    environment = {**os.environ, "PATH": SEARCH_PATH}
    return subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, check=False).returncode == 0


def _is_root() -> bool:
    """Root in an unprivileged container does not count: it can neither mount nor create namespaces."""
    return os.geteuid() == 0 and not networking_unsupported_reason()


def _is_busybox_static() -> bool:
    """Test images hold busybox without any library; for a static program, ldd fails."""
    return not _succeeds("sh", "-c", "ldd /bin/busybox")


def _has_wireguard_module() -> bool:
    return _succeeds("unshare", "--net", "ip", "link", "add", "probe", "type", "wireguard")


def postgresql_programs() -> Path | None:
    """Return the directory with the PostgreSQL server, which Debian keeps off PATH."""
    return max((path.parent for path in Path("/usr/lib/postgresql").glob("*/bin/initdb")), default=None)


def _has_xterm() -> bool:
    from swarmpy.dashboard.rendering import XTERM_FILE  # the dashboard would slow down the start of every test run

    return XTERM_FILE.exists()


def _has_history() -> bool:
    first_release = "a12943c"
    return _succeeds("git", "cat-file", "-e", f"{first_release}^{{commit}}")


_IPTABLES: Final = [
    f"{family}{backend}{tool}"
    for family in ("iptables", "ip6tables")
    for backend in ("", "-legacy", "-nft")
    for tool in ("", "-restore", "-save")
]
NEEDS: Final = {
    "root": Need(Source.ROOT, "root with all capabilities", probe=_is_root),
    "git-history": Need(Source.GIT, "its full history", probe=_has_history),
    # Releases up to 0.2.0 need this function, which some builds of Python lack.
    "pidfd": Need(Source.BUILD, "a Python that has os.pidfd_open", probe=lambda: hasattr(os, "pidfd_open")),
    # Programs
    "age": _apt("age", "age", "age-keygen"),
    "actionlint": Need(Source.CONDA, "actionlint", ("actionlint",)),
    "apparmor_parser": _apt("apparmor", "apparmor_parser"),
    "buildah": Need(Source.APT, "buildah", ("buildah",), includes=("runc", "iptables")),
    "busybox": Need(Source.APT, "busybox-static", ("busybox",), _is_busybox_static),
    "chromium": _apt("chromium", "chromium"),
    "containerd": _apt("containerd", "containerd", "containerd-shim-runc-v2", "ctr"),
    "crun": _apt("crun", "crun"),
    "curl": _apt("curl", "curl"),
    "dnsmasq": _apt("dnsmasq-base", "dnsmasq"),
    "docker": _apt("docker.io", "docker"),
    "docker-buildx": Need(Source.CONDA, "docker-buildx", ("docker-buildx",), includes=("docker",)),
    "docker-compose": Need(Source.CONDA, "docker-compose", ("docker-compose",), includes=("docker",)),
    "docker-registry": _apt("docker-registry", "docker-registry"),
    "dockerd": Need(
        Source.APT,
        "docker.io",
        ("dockerd", "docker-init", "docker-proxy"),
        includes=("containers", "iptables"),
    ),
    "exim": _apt("exim4-daemon-light", "exim4"),
    "flask": _python_package("python3-flask", "flask"),
    "gunicorn": _apt("gunicorn", "gunicorn"),
    "haproxy": _apt("haproxy", "haproxy"),
    "ip": _apt("iproute2", "ip", "bridge", "ss", "tc"),
    "iperf3": _apt("iperf3", "iperf3"),
    "jq": _apt("jq", "jq"),
    "iptables": _apt("iptables", *_IPTABLES),
    "mariadb": Need(Source.APT, "mariadb-server-core", ("mariadbd",), includes=("mariadb-client",)),
    "mariadb-client": _apt("mariadb-client", "mariadb", "mariadb-dump"),
    "minio": Need(Source.CONDA, "minio-server", ("minio",)),
    "mkfs.ext4": _apt("e2fsprogs", "mkfs.ext4"),
    "named": _apt("bind9", "named"),
    "nft": _apt("nftables", "nft"),
    "oauth2-proxy": Need(Source.CONDA, "oauth2-proxy", ("oauth2-proxy",)),
    "openssl": _apt("openssl", "openssl"),
    "pebble": _apt("pebble", "pebble", "pebble-challtestsrv"),
    "pgbackrest": _apt("pgbackrest", "pgbackrest"),
    "postgresql": Need(Source.APT, "postgresql", probe=lambda: postgresql_programs() is not None),
    "ps": _apt("procps", "ps", "pgrep"),
    "psycopg": _python_package("python3-psycopg", "psycopg"),
    "rclone": Need(Source.CONDA, "rclone", ("rclone",)),
    "redis-server": _apt("redis-server", "redis-server", "redis-cli"),
    "restic": Need(Source.CONDA, "restic", ("restic",)),  # Debian 12 has 0.14
    "rsync": _apt("rsync", "rsync"),
    "rsyslogd": _apt("rsyslog", "rsyslogd"),
    "runc": _apt("runc", "runc"),
    "sops": Need(Source.CONDA, "go-sops", ("sops",)),
    "sshd": _apt("openssh-server", "sshd", "ssh", "ssh-keygen"),
    "sudo": _apt("sudo", "sudo", "chpasswd"),
    "sysctl": _apt("procps", "sysctl"),
    "tcpdump": _apt("tcpdump", "tcpdump"),
    "tini": _apt("tini", "tini", "tini-static"),
    "ufw": Need(Source.APT, "ufw", ("ufw",), includes=("iptables", "nftables", "sysctl")),
    "wg": _apt("wireguard-tools", "wg"),
    "wireguard-go": Need(Source.APT, "wireguard-go", ("wireguard-go",), includes=("wg", "tun")),
    "xterm.js": Need(Source.BUILD, "npm on PATH", probe=_has_xterm),
    # Kernel features
    "fuse": _kernel("FUSE", Path("/dev/fuse").exists),
    "ipsec": _kernel("IPsec (xfrm_user, esp4)", lambda: not encryption_unsupported_reason(), "root"),
    "ipv6": _kernel("IPv6", Path("/proc/net/if_inet6").exists),
    "loop": _kernel("loop devices", Path("/dev/loop-control").exists, "root"),
    "netns": _kernel("network namespaces", can_make_namespaces, "root", "ip"),
    "nftables": _kernel("nf_tables", lambda: _succeeds("unshare", "--net", "nft", "list", "ruleset"), "netns", "nft"),
    "oom-protection": _kernel(
        "CAP_SYS_RESOURCE for root", lambda: _succeeds("sh", "-c", "echo -500 >/proc/self/oom_score_adj"), "root"
    ),
    "tun": _kernel("TUN devices", Path("/dev/net/tun").exists, "root"),
    "wireguard": _kernel("WireGuard", _has_wireguard_module, "netns", "wg"),
    # Groups
    "containers": _group("netns", "containerd", "runc", "busybox"),
    "mesh": _group("nftables", "wireguard-go"),
}


VERSION_FLAGS: Final = {
    "containerd": "--version",
    "runc": "--version",
    "crun": "--version",
    "haproxy": "-v",
    "dockerd": "--version",
}
"""The requirements that `scripts/fetch_programs.sh` provides in other versions, and the flag that prints each one's."""


def locate(program: str) -> str | None:
    """Return the path of a program, or None if it is not installed."""
    is_from_conda = program == "docker" or any(
        program in need.programs for need in NEEDS.values() if need.source is Source.CONDA
    )
    return shutil.which(program, path=f"{DOCKER_CLIENTS}:{SEARCH_PATH}" if is_from_conda else SEARCH_PATH)


def unpacked_programs() -> dict[str, str]:
    """Return the paths of the programs that this run uses in place of the system's."""
    paths = {program: locate(program) for name in VERSION_FLAGS for program in NEEDS[name].programs}
    return {program: path for program, path in paths.items() if path and not os.path.realpath(path).startswith("/usr/")}


def version(program: str) -> str:
    """Return the version of an installed program from `VERSION_FLAGS`."""
    command = (locate(program) or program, VERSION_FLAGS[program])
    output = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60).stdout
    return found[0] if (found := re.search(r"\d+(\.\d+)+", output)) else "of an unknown version"


def expand(names: Iterable[str]) -> set[str]:
    """Return the names with all that they include. Raises KeyError for one that is not in the table."""
    return {found for name in names for found in (name, *expand(NEEDS[name].includes))}


def unmet(*names: str) -> list[str]:
    """Return the requirements among these, and among those they include, that this machine does not meet."""
    return sorted(name for name in expand(names) if _is_missing(name))


@functools.cache
def _is_missing(name: str) -> bool:
    need = NEEDS[name]
    if not all(map(locate, need.programs)):
        return True
    return need.probe is not None and not unmet(*need.includes) and not need.probe()


def remedies(names: Iterable[str]) -> str:
    """Return one line that says how to meet these requirements."""
    needs = [NEEDS[name] for name in names]
    parts = []
    for source in Source:
        if found := sorted({need.remedy for need in needs if need.source is source}):
            separator = " " if source in (Source.APT, Source.CONDA) else ", "
            parts.append(f"{source.value} {separator.join(found)}")
    return "; ".join(parts)


if __name__ == "__main__":
    if sys.argv[1] == "base":
        words = set(filter(None, map(locate, BASE_PROGRAMS)))
    else:
        words = {need.remedy for need in NEEDS.values() if need.source is Source[sys.argv[1].upper()]}
    sys.stdout.write("".join(f"{word}\n" for word in sorted(words)))
