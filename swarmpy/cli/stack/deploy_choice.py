"""The start of a deploy, and the choice of who makes its changes: the leader or, for older managers, the client."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.cli.stack.deploy import DeployCommand
from swarmpy.model import features

if TYPE_CHECKING:
    from swarmpy.cli.output.board import StatusBoard
    from swarmpy.cli.stack.request import DeployRequest
    from swarmpy.client import Client


def deploy_stack(board: StatusBoard, request: DeployRequest) -> None:
    """Deploy a stack and, unless detached, wait for the result.

    Raises:
        SwarmError: it was refused, has failed or was rolled back. The message says what stays changed.
    """
    board.session.run(lambda client: run_deploy(board, client, request))


async def run_deploy(board: StatusBoard, client: Client, request: DeployRequest) -> None:
    cluster, command_type = (await client.cluster.get()).cluster, DeployCommand
    if cluster.feature_level < features.LEADER_DEPLOYS:
        from swarmpy.legacy.deploy import ClientDeploy

        command_type = ClientDeploy
    await command_type(board, client, cluster, request).run()
