"""Builds, and the archives and commits of images and containers."""

from __future__ import annotations

import asyncio
import uuid
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

from scripts.bench.application import buildah_storage
from scripts.bench.feature_timing.containers import expect
from scripts.bench.feature_timing.harness import Action, Bench, Trial, run
from scripts.bench.feature_timing.inputs import TREES, Tree, program, read_chunks, write_chunks
from scripts.bench.servers import IMAGE
from tests.support.docker_cli import config_directory
from tests.support.images import Entry, ImageBuilder, busybox_entries, tar_bytes, write_docker_tar

_NAME: Final = "127.0.0.1:1/result:1"
_DOCKERFILE: Final = f"FROM {IMAGE}\nCOPY data /data\nCOPY version /version\n"
_COMPARE: Final = ("sh", "-c", "cat /version; find /data -name '*.txt' | wc -l")


class _Version:
    """The content of `/version`, which is new for each trial so that no cache has the result."""

    text = ""

    def renew(self) -> str:
        self.text = f"{uuid.uuid4()}\n"
        return self.text

    async def check(self, cli: Sequence[str], files: int) -> None:
        found = await run(*cli, "run", "--rm", "--network=none", _NAME, *_COMPARE)
        expect(found, f"{self.text}{files}\n")


async def builds(bench: Bench) -> None:
    """`COPY` of a directory: with no cache, and after an edit for a later step. At last, no step reads it."""
    environ = {**buildah_storage(bench.scratch), "DOCKER_CONFIG": str(config_directory()), "DOCKER_BUILDKIT": "1"}
    bench.ours.node.environ |= environ
    await bench.ours.node.restart()
    env = ("env", *(f"{name}={value}" for name, value in environ.items()))
    for tree in (TREES[0], Tree(20, 5_000)):  # each side needs several seconds for these
        await _builds(bench, env, tree)


async def _builds(bench: Bench, env: Sequence[str], tree: Tree) -> None:
    source = await asyncio.to_thread(tree.write, bench.scratch / f"source-{tree.files}")
    version, contexts = _Version(), dict[Sequence[str], Path]()

    def trial(cli: Sequence[str], *, is_first: bool, files: int = tree.files) -> Trial:
        async def edit() -> None:
            if is_first:
                (context := bench.scratch / uuid.uuid4().hex).mkdir()
                await run("cp", "--archive", "--link", source, context / "data")
                (context / "Dockerfile").write_text(_DOCKERFILE)
                (context / "data/version").write_text(version.renew())
                contexts[cli] = context
            (contexts[cli] / "version").write_text(version.renew())

        check = partial(version.check, cli, files)
        return Trial(lambda: run(*env, *cli, "build", "--tag", _NAME, contexts[cli]), edit, check)

    await bench.compare_commands(f"build, {tree}", partial(trial, is_first=True))
    await bench.compare_commands(f"build after an edit, {tree}", partial(trial, is_first=False))
    for context in contexts.values():
        (context / "Dockerfile").write_text(_DOCKERFILE.replace("COPY data /data\n", ""))
    await bench.compare_commands(f"build beside unused files, {tree}", partial(trial, is_first=False, files=0))


async def images(bench: Bench) -> None:
    for tree in TREES:
        top = bench.scratch / str(tree.files)
        await asyncio.to_thread(tree.write, top / "data")
        await _load_and_save(bench, tree, top)
        await _export_and_commit(bench, tree, top)


async def _load_and_save(bench: Bench, tree: Tree, top: Path) -> None:
    archive, version, client = bench.scratch / "image.tar", _Version(), bench.ours.node.client
    await run("tar", "--create", "--file", archive, "--directory", top, "data")
    files, base = await asyncio.to_thread(archive.read_bytes), tar_bytes(busybox_entries())

    def write_image() -> None:
        head = tar_bytes([Entry("version", version.renew().encode())]).rstrip(b"\0")
        image = ImageBuilder(docker=True).raw_layer(base, "none")
        image = image.raw_layer(head + bytes(-len(head) % 512) + files, "none")
        write_docker_tar(archive, {_NAME: image.build({"Env": ["PATH=/bin"]})})

    async def check_saved() -> None:
        expect(archive.stat().st_size > tree.megabytes * 10**6, True)
        expect(_NAME in await run("tar", "--extract", "--to-stdout", "--file", archive, "manifest.json"), True)
        archive.unlink()

    write, check = partial(asyncio.to_thread, write_image), partial(version.check, bench.ours.cli, tree.files)
    await bench.compare_commands(
        f"load, {tree}",
        lambda cli: program(
            *cli, "load", "--input", archive, before=write, after=partial(version.check, cli, tree.files)
        ),
        {"client": Trial(lambda: client.images.load(read_chunks(archive)), write, check)},
    )
    await asyncio.to_thread(archive.unlink)
    await bench.compare_commands(
        f"save, {tree}",
        lambda cli: program(*cli, "save", "--output", archive, _NAME, after=check_saved),
        {"client": Trial(lambda: write_chunks(client.images.save([_NAME]), archive), after=check_saved)},
    )


async def _export_and_commit(bench: Bench, tree: Tree, top: Path) -> None:
    archive, version, containers = bench.scratch / "files.tar", _Version(), bench.ours.node.client.containers
    name, check = f"writer-{tree.files}", partial(tree.check_archive, archive)
    for cli in (bench.ours.cli, bench.docker.cli):
        await run(*cli, "run", "-d", "--network=none", f"--name={name}", f"-v{top}:/in:ro", IMAGE, "sleep", "1d")
        await run(*cli, "exec", name, "cp", "-a", "/in/data", "/data")
    await bench.compare_commands(
        f"export, {tree}",
        lambda cli: program(*cli, "export", "--output", archive, name, after=check),
        {"client": Trial(lambda: write_chunks(containers.copy_out(name, ""), archive), after=check)},
    )

    def commit(cli: Sequence[str], action: Action | None = None) -> Trial:
        return Trial(
            action or partial(run, *cli, "commit", name, _NAME),
            lambda: run(*cli, "exec", name, "sh", "-c", 'printf "$0" >/version', version.renew()),
            partial(version.check, cli, tree.files),
        )

    by_client = commit(bench.ours.cli, partial(containers.commit, name, _NAME))
    await bench.compare_commands(f"commit, {tree}", commit, {"client": by_client})
    for cli in (bench.ours.cli, bench.docker.cli):
        await run(*cli, "rm", "--force", name)
