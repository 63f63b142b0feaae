"""Construction of container update requests."""

from __future__ import annotations

from swarmpy.api.v1 import containers_pb2 as pb
from swarmpy.model.spec.container import ContainerConfig, RestartRule
from swarmpy.rpc.convert import fill


def update_request(ref: str, restart: RestartRule | None, config: ContainerConfig | None) -> pb.UpdateContainerRequest:
    """Build a container update request from a restart policy and a config. None leaves either unchanged.

    Only the config's resource settings, host config and original Engine API request (`given`) are sent.
    """
    request = pb.UpdateContainerRequest(ref=ref)
    if restart is not None:
        request.restart.SetInParent()
        fill(request.restart, restart)
    if config is not None:
        for name, part in (("limits", config.task.limits), ("reservations", config.task.reservations)):
            getattr(request, name).SetInParent()
            fill(getattr(request, name), part)
        request.given = config.given
        request.fitting.SetInParent()
        fill(request.fitting, config.host_config)
    return request
