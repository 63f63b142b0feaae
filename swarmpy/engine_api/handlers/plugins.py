"""Read-only plugin endpoints, which show the volume plugins that the administrator installed on this node."""

from __future__ import annotations

import hashlib
from typing import Any, Final

from aiohttp import web

from swarmpy.docker_json.node import volume_drivers
from swarmpy.engine_api import queries
from swarmpy.engine_api.call import ApiCall, json_response
from swarmpy.engine_api.errors import ApiError
from swarmpy.model.storage.volume import LOCAL

_CAPABILITY: Final = "volumedriver"


async def list_plugins(call: ApiCall) -> web.Response:
    filters = call.filters(("capability", "enable", "enabled"))
    switches = (*filters["enable"], *filters["enabled"])
    is_wanted = (not filters["capability"] or _CAPABILITY in filters["capability"]) and all(
        map(queries.parse_bool, switches)
    )
    return json_response(await _plugins(call) if is_wanted else [])


async def inspect(call: ApiCall) -> web.Response:
    name = call.path_param("name")
    for plugin in await _plugins(call):
        if name.removesuffix(":latest") == plugin["Name"].removesuffix(":latest") or plugin["Id"].startswith(name):
            return json_response(plugin)
    raise ApiError(404, f'plugin "{name}" not found')


async def reject(_call: ApiCall) -> web.Response:
    """Reject requests to install or change plugins, because Docker's managed plugins are privileged containers."""
    raise ApiError(
        501,
        "managed plugins cannot be installed or changed: run the volume plugin on the node, with its socket in "
        "/run/docker/plugins",
    )


async def _plugins(call: ApiCall) -> list[dict[str, Any]]:
    description = (await call.client.node.info()).description
    return [_document(name) for name in volume_drivers(description) if name != LOCAL]


def _document(name: str) -> dict[str, Any]:
    return {
        "Id": hashlib.sha256(name.encode()).hexdigest(),
        "Name": f"{name}:latest",
        "Enabled": True,
        "PluginReference": "",
        "Settings": {"Mounts": [], "Env": [], "Args": [], "Devices": []},
        "Config": {
            "Description": "a volume driver of this node",
            "Documentation": "",
            "Interface": {"Types": ["docker.volumedriver/1.0"], "Socket": f"{name}.sock"},
            "Entrypoint": [],
            "WorkDir": "",
            "Network": {"Type": ""},
            "Linux": {"Capabilities": [], "AllowAllDevices": False, "Devices": []},
            "PropagatedMount": "",
            "IpcHost": False,
            "PidHost": False,
            "Mounts": [],
            "Env": [],
            "Args": {"Name": "", "Description": "", "Settable": None, "Value": []},
        },
    }
