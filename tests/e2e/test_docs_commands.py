"""Runs the commands in the documentation verbatim and in order, on one swarm."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Final

import pytest
import pytest_asyncio

from tests.support.docs_cluster import DocsCluster
from tests.support.pages import Command, blocks, commands
from tests.support.terminal import LAST_BYTES, TerminalSession

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.needs("containers", "docker", "docker-registry"),
]

PAGES: Final = (
    "cli",
    "autoscaling",
    "modes",
    "networks",
    "containers",
    "volumes",
    "secrets",
    "images",
    "docker-api",
    "logs",
    "node",
    "placement",
    "ports",
    "https",
    "route-options",
    "tasks",
    "canaries",
    "history",
    "stack-files",
    "deployers",
    "users",
    "audit",
    "operations",
)

TAKEN_FOR_GRANTED: Final = {
    "placement": ("swarmpy service create -d --name web nginx", "swarmpy service create -d --name api nginx"),
    "history": ("swarmpy service create -d --name web nginx",),
    "tasks": ("swarmpy service create -d --name web nginx",),
    "logs": (
        "swarmpy service create -d --name web nginx",
        "swarmpy service create -d --name shop_web --label com.docker.stack.namespace=shop nginx",
        "swarmpy run -d --name db nginx",
    ),
}
"""What a page takes for granted, as commands."""


def to_run(page: str) -> list[Command]:
    return [command for command in commands(f"docs/reference/{page}.md") if not command.not_run]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def reader() -> AsyncIterator[DocsCluster]:
    async with DocsCluster() as reader:
        yield reader


async def follow(typist: TerminalSession, commands: Sequence[Command]) -> str:
    """Type what is to be run, and return what failed."""
    failed = ""
    for command in commands:
        typed = await asyncio.to_thread(typist.run, command.text)
        if not typed.succeeded:
            failed += f"{command.place}: {command.text}\n{typed.output[-LAST_BYTES:]}\n"
    return failed


@pytest.mark.parametrize("page", PAGES)
async def test_commands_of_page_succeed(reader: DocsCluster, page: str) -> None:
    typist = reader.shell_on(reader.manager)
    given = [Command("taken for granted", line) for line in TAKEN_FOR_GRANTED.get(page, ())]
    try:
        assert not await follow(typist, [*given, *to_run(page)])
    finally:
        await reader.clear()


async def test_client_examples_run(reader: DocsCluster) -> None:
    programs = [block for block in blocks("docs/reference/client.md") if block.language == "python"]
    for number, block in enumerate(programs):
        (reader.work_dir / f"{number}.py").write_text(block.text)
    lines = [Command(f"{block.page}:{block.line}", f"python {number}.py") for number, block in enumerate(programs)]
    try:
        assert not await follow(reader.shell_on(reader.manager), lines)
    finally:
        await reader.clear()


async def test_snapshot_save_and_restore_commands_succeed(reader: DocsCluster) -> None:
    save, inspect, restore = to_run("recovery")
    assert not await follow(reader.shell_on(reader.manager), [save, inspect])
    assert not await follow(reader.shell_on(await reader.start_extra_node("restored")), [restore])


async def test_commands_for_a_second_manager_succeed(reader: DocsCluster) -> None:
    """The last one, as the first manager is none afterwards."""
    look, ask, join, promote, demote, lock, rotate = to_run("managers")
    here, there = reader.shell_on(reader.manager), reader.shell_on(await reader.start_extra_node("node4"))
    assert not await follow(here, [look, lock, rotate, ask])
    token = (await reader.join_tokens()).manager  # of the root that the swarm has now
    join = Command(join.place, join.text.replace("SWMTKN-1-...", token))
    assert not await follow(there, [join])
    assert not await follow(here, [promote, demote])
