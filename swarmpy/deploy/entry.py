"""The entry points of a deploy: from Compose files, or from a request that has already been read."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.deploy.listener import DeployListener
from swarmpy.deploy.outcome import DeploySummary
from swarmpy.deploy.request import DeployOptions, DeployRequest, read_request
from swarmpy.deploy.runner import DeployRunner
from swarmpy.errors import invalid

if TYPE_CHECKING:
    from swarmpy.client import Client


async def deploy_stack(client: Client, options: DeployOptions, listener: DeployListener | None = None) -> DeploySummary:
    """Deploy a stack from its Compose files, as `swarmpy stack deploy` does, wait, and return the outcome.

    Once the managers have the deploy, they continue it even if this call is cancelled.

    Args:
        listener: receives the messages and the progress. Without one, they are discarded.

    Raises:
        SwarmError: the deploy was refused, has failed or was rolled back. The message says which changes were
            not undone.
    """
    listener = listener or DeployListener()
    try:
        request = await read_request(listener, client, options, upload=True)
        listener.start()
        return await run_deploy(listener, client, request)
    except OSError as error:
        if error.filename is None:  # not about a file of the project; the listener may have failed to write
            raise
        raise invalid(f"cannot use {error.filename}: {str(error.strerror).lower()}") from error
    except UnicodeEncodeError as error:  # Python decodes such file names and variables to surrogates
        if error.encoding != "utf-8":
            raise
        raise invalid(f"{error.object[:60]!r} is not valid UTF-8") from error


async def run_deploy(listener: DeployListener, client: Client, request: DeployRequest) -> DeploySummary:
    cluster = (await client.cluster.get()).cluster
    return await DeployRunner(listener, client, cluster, request).run()
