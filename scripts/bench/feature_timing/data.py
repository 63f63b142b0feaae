"""Volumes and their backups, a project's files, routes, and the swarm's snapshot."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import uuid
from collections.abc import Awaitable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

from scripts.bench.backup import wait_for_trials
from scripts.bench.feature_timing.containers import counted, expect
from scripts.bench.feature_timing.harness import Action, Bench, Trial, run
from scripts.bench.feature_timing.inputs import (
    LARGE_FILE,
    SMALL_FILES,
    TREES,
    Tree,
    program,
    read_chunks,
    write_chunks,
)
from scripts.bench.feature_timing.services import Dashboard, signed_in
from scripts.bench.servers import IMAGE
from scripts.cluster import until
from swarmpy.client import Client, ConfigSpec, RequestFilter, Task, TaskFilter, VolumeTransfer
from swarmpy.deploy import DeployOptions, deploy_stack

_SERVICE: Final = {
    "image": IMAGE,
    "command": ["sleep", "1d"],
    "stop_signal": "SIGKILL",
    "deploy": {"update_config": {"monitor": "1ms"}, "restart_policy": {"delay": "0s"}},
}
_SENT_TREES: Final = (TREES[0], Tree(20, 9_000))
"""A stack can send at most 10,000 files and 50 MiB."""
_FLUSHED: Final = ("sh", "-ec", '"$@"; sync --file-system "$0"')
"""Runs a command and flushes the file system of its first argument, as swarmpy does before it uses new data."""
_SHOWING_SITE: Final = ("unshare", "--mount", "sh", "-ec", 'cp "$1"/* "$0"; mount --bind "$0" "$1"; shift; exec "$@"')
"""Runs a command for which a project's directory, the second argument, also has the files of the first."""


async def _finish(client: Client, started: Awaitable[VolumeTransfer]) -> None:
    expect((await client.transfers.wait((await started).id)).error, "")


async def wait_for_state_backup(client: Client) -> None:
    """Wait for the backup of the swarm's state that follows that of a volume, so that it slows down no trial."""

    async def has_followed() -> bool:
        last = max(await client.backups.list(), key=lambda status: status.backup.ended_at)
        return not last.volume

    await until(has_followed, what="the swarm's state is backed up")


async def _deploy(
    bench: Bench, name: str, service: dict[str, Any], wrapper: Sequence[str | Path] = (), **top_level: object
) -> None:
    """Deploy a stack with the one service `app`, from the directory `name` in the scratch directory."""
    (project := bench.scratch / name).mkdir(exist_ok=True)
    (project / "compose.yaml").write_text(json.dumps({"services": {"app": _SERVICE | service}, **top_level}))
    await run(
        *wrapper, *bench.ours.cli, "stack", "deploy", "--resolve-image=never", "-c", project / "compose.yaml", name
    )


async def _running_task(client: Client, service: str, other_than: str = "") -> Task:
    selection = TaskFilter(service_ids=((await client.services.get(service)).service.id,))

    async def find() -> list[Task]:
        return [task for task in await client.tasks.list(selection) if task.is_endpoint and task.id != other_than]

    return (await until(find, what=f"{service} runs"))[0]


async def volumes(bench: Bench) -> None:
    """Our import and our recovery include the restart of the volume's task."""
    for tree in TREES:
        await _volumes(bench, tree)


async def _volumes(bench: Bench, tree: Tree) -> None:
    client, cli, stack = bench.ours.node.client, (*bench.ours.cli, "volume"), f"store{tree.files}"
    source = await asyncio.to_thread(tree.write, bench.scratch / (name := f"{stack}_data"))
    archive, copy = bench.scratch / "volume.tar", bench.scratch / "copy"
    await run("tar", "--create", "--file", archive, "--directory", source, ".")
    await _deploy(bench, stack, {"volumes": ["data:/data"]}, volumes={"data": {}})

    async def check() -> None:
        await tree.check_listing("find", (await client.volumes.get(name)).mountpoint)

    async def renew_copy() -> None:
        copy.mkdir(exist_ok=True)
        copy.rename(bench.scratch / uuid.uuid4().hex)
        copy.mkdir()

    def peer(*command: str | Path) -> tuple[str, Trial]:
        checked = partial(tree.check_listing, "find", copy)
        return str(command[0]), program(*_FLUSHED, copy, *command, before=renew_copy, after=checked)

    imports = {
        "CLI": program(*cli, "import", "--yes", name, archive, after=check),
        "client": Trial(lambda: _finish(client, client.transfers.import_(name, read_chunks(archive))), after=check),
    }
    await bench.compare(f"volume import, {tree}", imports, peer("tar", "-xf", archive, "-C", copy))
    imports = {"CLI": program(*cli, "import", "--yes", name, source, after=check)}
    await bench.compare(f"volume import of a directory, {tree}", imports, peer("cp", "-aT", source, copy))

    await asyncio.to_thread(archive.unlink)
    exported = partial(tree.check_archive, archive)
    exports = {
        "CLI": program(*cli, "export", "--output", archive, name, after=exported),
        "client": Trial(lambda: write_chunks(client.transfers.export(name), archive), after=exported),
    }
    by_tar = program("tar", "-cf", archive, "-C", source, ".", after=exported)
    await bench.compare(f"volume export, {tree}", exports, ("tar", by_tar))

    async def recover(*, with_cli: bool) -> None:
        last = (await client.transfers.list())[-1]
        if with_cli:
            await run(*cli, "recover", "--yes", last.kept[0])
        else:
            await _finish(client, client.transfers.recover(last.kept[0], node=last.node_id))

    recoveries = {key: Trial(partial(recover, with_cli=key == "CLI"), after=check) for key in ("CLI", "client")}
    await bench.compare(f"volume recover, {tree}", recoveries)


class _Backups:
    """The volume of a running service, and a repository of plain restic for the same files."""

    def __init__(self, bench: Bench, tree: Tree) -> None:
        self._bench, self._tree, self._client = bench, tree, bench.ours.node.client
        self._stack, self._output = f"db{tree.files}", bench.scratch / "output"
        self._volume, self._data = f"{self._stack}_data", Path()
        environ = ("RESTIC_PASSWORD=bench", f"RESTIC_REPOSITORY={bench.scratch}/{self._volume}")
        self._restic = ("env", *environ, f"RESTIC_CACHE_DIR={bench.scratch}/cache", "restic", "--quiet")

    async def set_up(self) -> None:
        service = {"volumes": ["data:/data"], "x-swarmpy": {"backup": {"schedule": "@yearly"}}}
        await _deploy(self._bench, self._stack, service, volumes={"data": {}})
        self._data = Path((await self._client.volumes.get(self._volume)).mountpoint)
        await asyncio.to_thread(self._tree.write, self._data)
        await run(*self._restic, "init")
        await asyncio.gather(run(*self._restic, "backup", self._data), self._back_up())
        await wait_for_trials(self._client)

    async def _back_up(self) -> None:
        for status in await self._client.backups.wait(await self._client.backups.start(f"{self._stack}_app")):
            expect(status.backup.error, "")

    async def _compare(self, work: str, ours: str, by_client: Action, theirs: str, **steps: Action) -> None:
        """Compare the arguments of our CLI, a call of the client and the arguments of restic. Each writes `_output`."""
        trials = {
            "CLI": program(*self._bench.ours.cli, *ours.split(), stdout=self._output, **steps),
            "client": Trial(by_client, **steps),
        }
        peer = program(*self._restic, *theirs.split(), stdout=self._output, **steps)
        await self._bench.compare(f"{work}, {self._tree}", trials, ("restic", peer))

    async def measure_backups(self) -> None:
        volume, data, tree, output = self._volume, self._data, self._tree, self._output
        read = partial(self._client.backups.read, volume)

        async def list_files() -> None:
            output.write_text("".join([f"{file.path}\n" async for piece in read() for file in piece.files]))

        def download(path: str) -> Action:
            return lambda: write_chunks((piece.data async for piece in read(path, download=True)), output)

        async def edit() -> None:
            await wait_for_state_backup(self._client)
            await run("cp", "/proc/sys/kernel/random/uuid", data / "version")

        await self._compare("backup", f"backup run {self._stack}_app", self._back_up, f"backup {data}", before=edit)
        await edit()
        await asyncio.gather(run(*self._restic, "backup", data), self._back_up())
        await wait_for_state_backup(self._client)
        listed = partial(tree.check_listing, "cat", output)
        await self._compare("backup files", f"backup files {volume}", list_files, "ls latest", after=listed)
        ours, theirs = f"backup download {volume}", f"dump latest:{data}"
        is_same = partial(run, "cmp", output, data / "version")
        await self._compare(
            "backup download of a file", f"{ours} version", download("version"), f"{theirs} version", after=is_same
        )
        has_all = partial(tree.check_archive, output)
        await self._compare("backup download", ours, download(""), f"{theirs} /", after=has_all)

    async def measure_restores(self) -> None:
        volume, data, client = self._volume, self._data, self._client

        def lose(*names: str) -> dict[str, Action]:
            async def move_away() -> None:
                for name in names:
                    (data / name).rename(self._bench.scratch / uuid.uuid4().hex)

            return {"before": move_away, "after": partial(self._tree.check_listing, "find", data)}

        ours, theirs = f"volume restore {volume}", f"restore latest:{data} --target={data}"
        await self._compare(
            "volume restore --path",
            f"{ours} --path={SMALL_FILES}",
            partial(client.backups.restore_path, volume, SMALL_FILES),
            f"{theirs} --include=/{SMALL_FILES}",
            **lose(SMALL_FILES),
        )
        await self._compare(
            "volume restore",
            f"{ours} --yes",
            lambda: _finish(client, client.backups.restore([volume])),
            theirs,
            **lose(SMALL_FILES, LARGE_FILE),
        )


async def backups(bench: Bench) -> None:
    """Backups after an edit, in the default mode. Our restore of a whole volume includes the restart of its task."""
    (target := bench.scratch / "target").mkdir()
    await bench.ours.node.client.backups.add_target("main", str(target))
    for tree in TREES:
        await (cases := _Backups(bench, tree)).set_up()
        await cases.measure_backups()
        await cases.measure_restores()


async def files(bench: Bench) -> None:
    for tree in _SENT_TREES:
        await _sent_directory(bench, tree)
    for tree in TREES:
        await _kept_files(bench, tree)
    for services in (3, 300):
        await _stack_config(bench, services)
    for configs in (1, 200):
        await _snapshot(bench, configs)
    async with signed_in(bench) as dashboard:
        await _routes(bench, dashboard)


async def _sent_directory(bench: Bench, tree: Tree) -> None:
    """A deploy after an edit of one file. Docker sends no files, so it gets a copy by rsync, and a bind mount."""
    client, name = bench.ours.node.client, f"site{tree.files}"
    project, hidden = bench.scratch / name, bench.scratch / f"{name}-hidden"
    await asyncio.to_thread(tree.write, hidden / "site")
    # A path that the node has would not be sent. So at first, only the CLI sees it, in a mount namespace.
    await _deploy(bench, name, {"volumes": ["./site:/site:ro"]}, (*_SHOWING_SITE, hidden, project))
    (hidden / "site").rename(site := project / "site")
    edit = partial(run, "cp", "/proc/sys/kernel/random/uuid", site / "version")

    async def check() -> None:
        sent = f"/proc/{(await _running_task(client, f'{name}_app')).pid}/root/site"
        expect(await asyncio.to_thread(site.samefile, sent), False)
        await run("cmp", site / "version", f"{sent}/version")
        await tree.check_listing("find", sent)

    options = DeployOptions(name, project, os.environ, resolve_image="never")
    deploy = ("stack", "deploy", "--resolve-image=never", "-c", project / "compose.yaml", name)
    ours = {
        "CLI": program(*bench.ours.cli, *deploy, before=edit, after=check),
        "client": Trial(partial(deploy_stack, client, options), edit, check),
    }
    copy = bench.scratch / f"{name}-copy"
    await run("cp", "--archive", site, copy)
    await run(*bench.docker.cli, "run", "-d", f"--name={name}", f"-v{copy}:/site:ro", IMAGE, "sleep", "1d")

    async def by_hand() -> None:
        await run("rsync", "--archive", "--checksum", f"{site}/", copy)
        await run(*bench.docker.cli, "restart", "-t0", name)

    peer = Trial(by_hand, edit, partial(run, "cmp", site / "version", copy / "version"))
    await bench.compare(f"deploy of a sent directory, {tree}", ours, ("rsync, Docker", peer))


async def _kept_files(bench: Bench, tree: Tree) -> None:
    """The time from a crash until the replica runs again, with the files that it has written."""
    client, name = bench.ours.node.client, f"writer{tree.files}"
    await _deploy(bench, name, {})
    await run(*bench.docker.cli, "run", "-d", f"--name={name}", IMAGE, "sleep", "1d")
    task = await _running_task(client, f"{name}_app")
    docker_pid = int(await run(*bench.docker.cli, "inspect", "--format={{.State.Pid}}", name))
    for pid in (task.pid, docker_pid):
        await asyncio.to_thread(tree.write, Path(f"/proc/{pid}/root/uploads"))

    async def crash() -> None:
        nonlocal task
        os.kill(task.pid, signal.SIGKILL)
        task = await _running_task(client, f"{name}_app", task.id)

    ours = Trial(crash, after=lambda: tree.check_listing("find", f"/proc/{task.pid}/root/uploads"))
    check = partial(tree.check_listing, *bench.docker.cli, "exec", name, "find", "/uploads")
    peer = program(*bench.docker.cli, "restart", "-t0", name, after=check)
    await bench.compare(f"restart with kept files, {tree}", {"node": ours}, ("Docker", peer))


async def _stack_config(bench: Bench, count: int) -> None:
    file, output = bench.scratch / "large.yaml", bench.scratch / "output"
    variables = "".join(f"      SETTING_{number}: ${{SETTING_{number}:-{number}}}\n" for number in range(20))
    services = (
        f"  service{number}:\n    image: {IMAGE}\n    ports: ['{8000 + number}:80']\n    environment:\n{variables}"
        f"    healthcheck: {{test: [CMD, 'true']}}\n    deploy: {{resources: {{limits: {{memory: 64M}}}}}}\n"
        for number in range(count)
    )
    file.write_text("services:\n" + "".join(services))

    async def check() -> None:
        expect(output.read_text().count("SETTING_19"), count)

    ours, theirs = (
        program(*cli, "stack", "config", "-c", file, stdout=output, after=check)
        for cli in (bench.ours.cli, bench.docker.cli)
    )
    await bench.compare(f"stack config, {count} services", {"CLI": ours}, ("Docker", theirs))


async def _snapshot(bench: Bench, configs: int) -> None:
    """Docker has no snapshot. Its manual has users copy the swarm's directory, and the peer copies our file."""
    client, file, size_bytes = bench.ours.node.client, bench.scratch / "snapshot", 100_000
    for number in range(configs):
        await client.configs.create(ConfigSpec(name=f"config-{configs}-{number}", data=os.urandom(size_bytes)))

    async def check() -> None:
        expect(file.stat().st_size > configs * size_bytes, True)

    remove = partial(run, "rm", "--force", file)
    ours = {
        "CLI": program(*bench.ours.cli, "swarm", "snapshot", "save", file, before=remove, after=check),
        "client": Trial(lambda: write_chunks(client.cluster.save_snapshot(), file), remove, check),
    }
    peer = program("dd", f"if={file}", f"of={file}.copy", "bs=1M", "conv=fsync")
    await bench.compare(f"swarm snapshot save, {configs} configs", ours, ("dd", peer))


async def _routes(bench: Bench, dashboard: Dashboard) -> None:
    """A new route until it redirects, and searches in the access log."""
    client, cli = bench.ours.node.client, bench.ours.cli
    curl = (*bench.ours.location.nsenter, "curl", "--silent", "--noproxy", "*", "--connect-to", "::127.0.0.1:")
    await run(*cli, "swarm", "update", "--route-access-log")
    routes = {"routes": ["shop.test:80,tls=off"]}
    await _deploy(bench, "shop", {"command": ["busybox", "httpd", "-f"], "x-swarmpy": routes})

    async def add_route() -> None:
        async def is_served() -> bool:
            return " 301 " in await run(*curl, "--head", f"http://{host}/old")

        host = f"{uuid.uuid4().hex}.test"
        route = f"{host}:80,tls=off,compress,rate-limit=100/s,redirect=/old /new 301"
        await run(*cli, "service", "update", "--detach", "--route-add", route, "shop_app")
        await until(is_served, what="the route is served")

    await bench.compare("add a route with options", {"CLI": Trial(add_route)})
    output, lines, sent = bench.scratch / "output", bench.scratch / "requests", 0

    async def search(pattern: str) -> None:
        batches = client.search_requests(RequestFilter("shop.test"), grep=pattern)
        output.write_bytes(b"".join([line.data + b"\n" async for batch in batches for line in batch.lines]))

    async def has_request(path: str) -> bool:
        await search("")
        return f"path={path} " in output.read_text()

    async def check(count: int) -> None:
        expect(output.read_text().count("path=/"), count)

    for total in (10, 10_000):
        await run(*curl, "--parallel", "--parallel-max", "4", f"http://shop.test/{total}/[2-{total - sent}]")
        await run(*curl, f"http://shop.test/{total}/last")
        await until(partial(has_request, f"/{total}/last"), what="the last request is in the log")
        logged, sent = output.rename(lines).read_text().count("\n"), total
        expect(logged >= 0.99 * total, True)  # HAProxy drops a line rather than wait for another thread
        for work, pattern, count in (("route logs", "", logged), ("route logs --grep", f"path=/{total}/last", 1)):
            found, options = partial(check, count), ("--grep", pattern) if pattern else ()
            ours = {
                "CLI": program(*cli, "route", "logs", *options, "shop.test", stdout=output, after=found),
                "client": Trial(partial(search, pattern), after=found),
                "dashboard": counted(
                    partial(dashboard.count, "path=/", "/logs/download", requests="all", route="shop.test", q=pattern),
                    count,
                ),
            }
            peer = program("grep", pattern, lines, stdout=output, after=found)
            await bench.compare(f"{work}, {total:,} requests", ours, ("grep", peer))
