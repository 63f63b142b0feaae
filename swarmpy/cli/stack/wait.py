"""`swarmpy stack wait`."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

from swarmpy.cli.stack.follower import DeployFollower
from swarmpy.cli.stack.report import conclude
from swarmpy.errors import not_found, precondition
from swarmpy.model.deploys import DeployResult

if TYPE_CHECKING:
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.client import Client


async def wait_for_deploy(board: StatusBoard, client: Client, name: str) -> None:
    """Follow the latest deploy of a stack, and end with the same result as its `stack deploy` command."""
    deploy = next(iter(await client.deploys.list(name)), None)
    if deploy is None:
        raise not_found(f"no `swarmpy stack deploy` is recorded for stack {name}: see `swarmpy stack ls`")
    if deploy.run is None and deploy.result is DeployResult.IN_PROGRESS:
        raise precondition(
            f"an older release is running the deploy of stack {name}: see `swarmpy stack history {name}`"
        )
    if deploy.result is not DeployResult.IN_PROGRESS:  # its services may have changed since, so they are not watched
        await client.deploys.follow(deploy)
        board.note(f"Deploy {deploy.number} of stack {name} has succeeded")
        return
    follower = DeployFollower(board, client, (await client.cluster.get()).cluster, name)
    outcome = await follower.follow(lambda show: client.deploys.follow(deploy, show=show))
    summary, warnings = await conclude(board, client, name, outcome, Path())
    board.close()
    if summary:
        board.note(summary)
    for warning in warnings:
        board.session.warn(warning)
