"""The rebuild stage: destroys all hosts, and types the guide's commands on a laptop to rebuild the swarm on new ones.

The commands are read from the page. Only the reader's own addresses, names and credentials are substituted.
"""

from __future__ import annotations

import asyncio
import re
import shlex
import time
from pathlib import Path
from typing import Final

from scripts.cluster.sandbox import NO_DOCKER_HUB
from scripts.qualify.hosts import InstalledHosts
from scripts.qualify.report import Outcome
from scripts.trial import accounting
from scripts.trial.deployment import COMMAND_TIMEOUT_S, TrialError
from scripts.trial.production import SHOP_HOST, Production
from swarmpy.provision.archive import ReleaseArchive
from tests.support.images import busybox_image
from tests.support.pages import Command, commands
from tests.support.sshd import Laptop
from tests.support.swarm_images import upload
from tests.support.terminal import TerminalSession

PAGE: Final = "docs/guide/lost-swarm.md"
_NEW_SERVER: Final = re.compile(r"root@203\.0\.113\.(\d+)")
_UPLOADED: Final = "uploaded"
"""The name of a service with a swarm image. That image must be the first that each new server gets."""
_DESTROYED_DATA: Final = ("order", "patroni")
"""The load clients whose writes are lost with the hosts' disks. The upload client writes to a file server."""


async def rebuild(production: Production, hosts: InstalledHosts, archive: ReleaseArchive, cli: Path) -> Outcome:
    """Rebuild the swarm from a last backup. Every write that was acknowledged before that backup must survive."""
    guide = [command for command in commands(PAGE) if not command.not_run]
    reader = _Reader(production, archive, cli)
    reader.trust((await production.cli("route", "ca", quiet=True)).out)
    await _create_uploaded_service(production)
    backup_s = time.time()
    await production.cli("backup", "run")
    await production.save_logs()
    await hosts.destroy(*hosts.nodes)

    numbers = [int(number) for command in guide for number in _NEW_SERVER.findall(command.text)]
    for node, number in zip(hosts.nodes, numbers, strict=True):
        await asyncio.to_thread(hosts.replace_with_server, node, number, reader.laptop)
        reader.placeholders[f"203.0.113.{number}"] = node.address
    started_s = time.monotonic()
    await _follow(production, reader, guide)
    taken_s = time.monotonic() - started_s

    failures = await _check_data(production, backup_s)
    if hosts.releases() != {archive.directory_name}:
        failures.append(f"the servers have {sorted(hosts.releases())} instead of {archive.directory_name}")
    acknowledged = sum(
        each.client in _DESTROYED_DATA and not each.error and each.end_s < backup_s
        for each in accounting.recoverable(production.operations(), production.after_backups)
    )
    summary = (
        f"The {len(guide)} commands of {PAGE} rebuilt the swarm on three empty servers in {taken_s:.0f} s. "
        f"The databases were checked for the {acknowledged:,} writes that they had acknowledged before the last backup."
    )
    if not acknowledged:
        failures = [*failures, "too few samples: no write was acknowledged before the last backup"]
    return Outcome(summary, failures, f"rebuilt in {taken_s:.0f} s, {acknowledged:,} writes checked")


async def _create_uploaded_service(production: Production) -> None:
    async with production.control_host.connect() as client:
        image = (await upload(client, "", busybox_image())).status.image
    flags = (f"--name={_UPLOADED}", "--replicas=0", "--replicas-max-per-node=1", "--stop-signal=KILL")
    await production.cli("service", "create", *flags, image.id, "sleep", "3600")


async def _follow(production: Production, reader: _Reader, guide: list[Command]) -> None:
    """Run the guide's commands, and between them the extra steps that this production needs."""
    for command in guide:
        if command.text.startswith("curl "):
            await production.wait_until_healthy(with_load=False)
            reader.point_dns_at(production.hosts.nodes[0].address)
        await reader.type(command)
        if "swarmpy node add" in command.text:
            await production.cli("service", "scale", f"{_UPLOADED}={len(production.hosts.nodes)}")
            await production.cli("service", "rm", _UPLOADED)
            await production.import_images()  # in place of a registry
            # The load service's records have no backup, and its host is gone.
            await production.cli("service", "rm", "load")


async def _check_data(production: Production, backup_s: float) -> list[str]:
    durable = accounting.recoverable(production.operations(), production.after_backups)
    failures = []
    if lost := accounting.lost_writes(durable, await production.stored_keys(), backup_s):
        failures.append(f"{len(lost)} writes from before the last backup are missing, such as {min(lost)}")
    if empty := await production.new_empty_starts():
        failures.append(f"these tasks started without their data: {', '.join(empty)}")
    return failures


class _Reader:
    """Simulates the guide's reader, whose laptop has the candidate's CLI and archive, but no old context."""

    def __init__(self, production: Production, archive: ReleaseArchive, cli: Path) -> None:
        hosts, bucket = production.hosts, production.bucket
        self._note = production.note
        self.laptop = Laptop(home := hosts.root / "laptop")
        (home / "bin" / "swarmpy").symlink_to(cli)
        (home / archive.manifest.file_name).symlink_to(archive.path)
        self._dns, self._ca = home / "hosts", home / "ca.pem"
        self._dns.touch()
        self.placeholders = {
            "s3://s3.example.com/backups/prod": bucket.url,
            "YOUR_KEY_ID": shlex.quote(bucket.credentials.username),
            "YOUR_SECRET_KEY": shlex.quote(bucket.credentials.password),
            "server1 server3 server4": " ".join(node.name for node in hosts.nodes),
            "notes.example.com": SHOP_HOST,
        }
        with_dns = ("unshare", "--mount", "sh", "-c", f'mount --bind {self._dns} /etc/hosts && exec "$@"', "sh")
        self._terminal = TerminalSession(
            home,
            {**self.laptop.environ, **NO_DOCKER_HUB, "TERM": "dumb", "CURL_CA_BUNDLE": str(self._ca)},
            (*hosts.visitors.nsenter, *with_dns),
            answers={"Recovery key: ": f"{bucket.recovery_key}\n", r"\[y/N\]": "y\n"},
        )

    def trust(self, certificate: str) -> None:
        self._ca.write_text(certificate)

    def point_dns_at(self, address: str) -> None:
        self._dns.write_text(f"{address} {SHOP_HOST}\n")

    async def type(self, command: Command) -> None:
        text = command.text
        for placeholder, value in self.placeholders.items():
            text = text.replace(placeholder, value)
        self._note(f"[laptop]$ {text}")
        result = await asyncio.to_thread(self._terminal.run, text, deadline_s=COMMAND_TIMEOUT_S)
        self._note(f"{command.place} exited with {result.status}\n{result.output}")
        if result.status:
            raise TrialError(f"{command.place}: `{text}` failed: {result.output.strip()[-500:]}")
