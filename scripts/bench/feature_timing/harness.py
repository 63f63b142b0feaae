"""A swarmpy server beside a Docker server, and the timing of one feature on both."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from scripts.bench import servers
from scripts.bench.report import median, report
from scripts.bench.servers import DockerServer, SwarmpyServer
from scripts.cluster import Namespaces
from scripts.trial.disks import Disk
from swarmpy.worker.volume.mount_syscalls import unmount_below

Action = Callable[[], Awaitable[object]]


async def run(*command: str | Path, stdin: Path | None = None, stdout: Path | None = None) -> str:
    """Run a program, and return its output unless that goes to a file. Raises RuntimeError if it fails."""
    with contextlib.ExitStack() as files:
        source = files.enter_context(stdin.open("rb")) if stdin else subprocess.DEVNULL
        target = files.enter_context(stdout.open("wb")) if stdout else subprocess.PIPE
        done = await asyncio.to_thread(subprocess.run, command, stdin=source, stdout=target, stderr=subprocess.PIPE)
    if done.returncode:
        raise RuntimeError(f"`{' '.join(map(str, command))}` failed: {done.stderr.decode().strip()}")
    return (done.stdout or b"").decode()


@dataclass(frozen=True)
class Trial:
    """One way to do a piece of work. Only `action` is timed: `before` prepares it, and `after` checks and undoes it."""

    action: Action
    before: Action | None = None
    after: Action | None = None

    async def time_s(self) -> float:
        if self.before:
            await self.before()
        started_s = time.perf_counter()
        await self.action()
        taken_s = time.perf_counter() - started_s
        if self.after:
            await self.after()
        return taken_s


@dataclass(frozen=True)
class Bench:
    """Two running one-node swarms that have `servers.IMAGE`, and a scratch directory on the same disk."""

    ours: SwarmpyServer
    docker: DockerServer
    scratch: Path
    rounds: int
    rows: list[tuple[str, str, float, str, float | None, float | None]]

    @property
    def api_cli(self) -> tuple[str, ...]:
        """Docker's CLI, connected to swarmpy's Engine API."""
        return "docker", "--host", f"unix://{self.ours.node.state_dir}/run/docker.sock"

    async def compare(self, work: str, ours: Mapping[str, Trial], peer: tuple[str, Trial] | None = None) -> None:
        """Time the work through each of our interfaces and with the named peer, in turns, and add a row for each."""
        trials = [*ours.values(), *([peer[1]] if peer else [])]
        rounds = [[await trial.time_s() for trial in trials] for _ in range(self.rounds)]
        medians_s = [median(column) for column in zip(*rounds, strict=True)]
        peer_s = medians_s.pop() if peer else None
        for interface, ours_s in zip(ours, medians_s, strict=True):
            self.record(work, interface, ours_s, peer[0] if peer else "", peer_s)

    def record(self, work: str, interface: str, ours_s: float, peer: str, peer_s: float | None) -> None:
        self.rows.append((work, interface, ours_s, peer, peer_s, peer_s and ours_s / peer_s))
        report(f"{work}: {interface}", ours_s, peer_s, "s")

    async def compare_commands(
        self, work: str, trial: Callable[[Sequence[str]], Trial], others: Mapping[str, Trial] | None = None
    ) -> None:
        """Compare work that has the same commands in our CLI and in Docker's. `trial` gets the start of a command."""
        ours = {"CLI": trial(self.ours.cli), "Docker API": trial(self.api_cli), **(others or {})}
        await self.compare(work, ours, ("Docker", trial(self.docker.cli)))


@contextlib.contextmanager
def _shared_directory() -> Iterator[Path]:
    """Yield a new file system that is a shared mount, as the root directory is under systemd.

    It has a journal, as a server's has. An ext4 without one creates files many times slower after deletions.
    """
    with tempfile.TemporaryDirectory() as name:
        Disk(Path(name, "disk.img"), top := Path(name, "disk")).create(20 << 30)
        top.parent.chmod(0o711)
        subprocess.run(("mount", "--make-shared", top), check=True)
        subprocess.run(("mount", "-o", "remount,noinit_itable,nodiscard", top), check=True)  # no background writes
        try:
            for directory in ("ours/server", "docker/server", "scratch"):
                (top / directory).mkdir(parents=True)
            yield top
        finally:
            unmount_below(top.parent)


@contextlib.asynccontextmanager
async def new_bench(rounds: int) -> AsyncIterator[Bench]:
    with _shared_directory() as top, contextlib.closing(Namespaces()) as network:
        ours = SwarmpyServer(top / "ours/server", network.locate(1))
        docker = DockerServer(top / "docker/server", network.locate(2))
        async with servers.running(ours), servers.running(docker):
            try:
                yield Bench(ours, docker, top / "scratch", rounds, [])
            finally:
                await ours.node.close()
