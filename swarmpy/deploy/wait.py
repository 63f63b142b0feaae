"""The wait for a deploy that another client has submitted, as in `swarmpy stack wait`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.deploy.follower import DeployFollower
from swarmpy.deploy.report import DeployOrigin, conclude
from swarmpy.errors import not_found, precondition
from swarmpy.model.deploys.stack_deploy import DeployResult

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.listener import DeployListener


async def wait_for_deploy(listener: DeployListener, client: Client, name: str, origin: DeployOrigin) -> None:
    """Follow the latest deploy of a stack, and end with the same result as its `stack deploy` command."""
    deploy = next(iter(await client.deploys.list(name)), None)
    if deploy is None:
        raise not_found(f"no `swarmpy stack deploy` is recorded for stack {name}: see `swarmpy stack ls`")
    if deploy.run is None and deploy.result is DeployResult.IN_PROGRESS:  # stored by a release before 0.9.0
        raise precondition(
            f"an older release is running the deploy of stack {name}: see `swarmpy stack history {name}`"
        )
    if deploy.result is not DeployResult.IN_PROGRESS:  # its services may have changed since, so they are not watched
        await client.deploys.follow(deploy)
        listener.note(f"Deploy {deploy.number} of stack {name} has succeeded")
        return
    follower = DeployFollower(listener, client, name)
    outcome = await follower.follow(lambda show: client.deploys.follow(deploy, show=show))
    summary, warnings, _ = await conclude(listener, client, name, outcome, origin)
    listener.close()
    if summary:
        listener.note(summary)
    for warning in warnings:
        listener.warn(warning)
