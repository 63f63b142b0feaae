"""`GET /networks/{id}` on the user port.

Docker's client looks up a network before it sends a spec that uses it, and replaces a 404's message with its own. So if
a forbidden network got a 404, a deployer would be told to create a network that exists, and would never learn which
permission is missing.
"""

from __future__ import annotations

from aiohttp import web

from swarmpy.engine_api.call import ApiCall
from swarmpy.engine_api.errors import ApiError
from swarmpy.engine_api.handlers import networks
from swarmpy.errors import Code, SwarmError
from swarmpy.model.access.users import Role, is_granted


async def inspect_network(call: ApiCall) -> web.Response:
    """Inspect a network.

    A deployer who names a network outside their stacks gets the same error whether or not the network exists.
    """
    try:
        return await networks.inspect(call)
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND:
            raise
        name, grants = call.path_param("id"), (await call.client.users.whoami()).grants
        stacks = ("", *(name[:end] for end, character in enumerate(name) if character == "_"))
        is_deployer = any(grant.role is Role.DEPLOYER for grant in grants)
        if not is_deployer or any(is_granted(grants, Role.VIEWER, stack) for stack in stacks):
            raise
        raise ApiError(
            403,
            f"your stacks have no network {name}: to use one outside them, ask an admin for `--allow network={name}`",
        ) from error
