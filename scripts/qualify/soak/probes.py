"""Observes the hosts from outside: through /proc, their disks and their ports, rather than by asking the swarm."""

from __future__ import annotations

import contextlib
import re
import shutil
import socket
import ssl
import subprocess
from functools import partial
from pathlib import Path
from typing import Final

import msgspec
from cryptography import x509

from scripts.cluster import Node
from scripts.qualify.soak.periods import ACME_HOST
from scripts.qualify.soak.verdict import Gauge
from scripts.trial.containers import cgroup_leaders
from scripts.trial.hosts import Hosts
from swarmpy.linux import proc
from swarmpy.security import identity
from swarmpy.worker.logs.archive import RECORD
from swarmpy.worker.logs.retention import KeptLog
from swarmpy.worker.machine.namespace import open_in

_WRITABLE_VOLUME: Final = re.compile(rb"^\S+ \S+ \S+ /volumes/([^/ ]+)/_data /var/lib/\S+ rw", re.MULTILINE)
"""Matches the mountinfo line of a writable volume. The examples mount all their volumes below /var/lib."""
_ANONYMOUS_MEMORY: Final = re.compile(rb"RssAnon:\s*(\d+) kB")


def volume_writers(hosts: Hosts) -> list[tuple[str, str]]:
    """Return a (volume, container) pair for each volume that a running container can write to.

    A second pass checks that each container still runs, so all returned containers were running at the same moment.
    """
    found = [
        (volume.decode(), f"{cgroup.name}@{node.name}", pid)
        for node in hosts.nodes
        for cgroup, pid in cgroup_leaders(node)
        for volume in _WRITABLE_VOLUME.findall(proc.read(pid, "mountinfo"))
    ]
    return [(volume, container) for volume, container, pid in found if proc.read(pid, "mountinfo")]


def resources(hosts: Hosts) -> dict[Gauge, int]:
    """Return the present use of every resource that must level off."""
    # Rules follow the tasks from host to host, so only their sum is steady.
    used = {Gauge("nftables", "all hosts"): sum(map(_nftables_size, hosts.nodes))}
    for node in hosts.nodes:
        used[Gauge("disk", node.name)] = _disk_bytes(node)
        for name, pid in node.pids().items():
            owner = f"{name} (pid {pid}) on {node.name}"
            with contextlib.suppress(FileNotFoundError):  # the process has exited
                if memory := _ANONYMOUS_MEMORY.search(proc.read(pid, "status")):
                    used[Gauge("memory", owner)] = int(memory[1]) << 10
                    used[Gauge("descriptors", owner)] = len(list(Path(f"/proc/{pid}/fd").iterdir()))
    return used


def _nftables_size(node: Node) -> int:
    """Return the number of lines in a host's rule set, with one for each element of a set or map."""
    rules = subprocess.check_output([*node.location.nsenter, "nft", "list", "ruleset"], text=True)
    return len(re.findall(r",\s*|\n", rules))


def _disk_bytes(node: Node) -> int:
    """Return the space that a host uses, apart from the volumes, which grow with the load."""
    # du fails if a file vanishes, but still prints the sum of the others.
    volumes = subprocess.run(["du", "-sB1", node.state_dir / "volumes"], capture_output=True, check=False)
    return shutil.disk_usage(node.state_dir).used - int(volumes.stdout.split()[0])


def certificate_expiries(hosts: Hosts) -> dict[str, float]:
    """Return the expiry time of each host's node certificate and of its ACME route's certificate; 0 if missing."""
    expiries_s = {}
    for node in hosts.nodes:
        own = identity.load(node.state_dir)
        expiries_s[f"the certificate of {node.name}"] = own.expires_at if own else 0.0
        served_s = open_in(hosts.visitors.netns, partial(_served_expiry_s, node.address))
        expiries_s[f"the certificate for {ACME_HOST} on {node.name}"] = served_s
    return expiries_s


def _served_expiry_s(address: str) -> float:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    try:
        with (
            socket.create_connection((address, 443), 5.0) as plain,
            tls.wrap_socket(plain, server_hostname=ACME_HOST) as secure,
        ):
            certificate = x509.load_der_x509_certificate(secure.getpeercert(binary_form=True) or b"")
    except OSError:
        return 0.0
    is_from_acme = "Pebble" in certificate.issuer.rfc4514_string()
    return certificate.not_valid_after_utc.timestamp() if is_from_acme else 0.0


def kept_logs(hosts: Hosts) -> dict[str, float]:
    """Return the time at which the task of each kept log has ended."""
    ended_s = {}
    for node in hosts.nodes:
        for directory in filter(Path.is_dir, node.state_dir.glob("logs/*")):
            with contextlib.suppress(FileNotFoundError):  # the log has just been deleted
                try:
                    end_s = msgspec.json.decode((directory / RECORD).read_bytes(), type=KeptLog).ending.at
                except (FileNotFoundError, msgspec.DecodeError):  # an injected fault has destroyed the record
                    end_s = directory.stat().st_mtime
                ended_s[f"{directory.name} on {node.name}"] = end_s
    return ended_s
