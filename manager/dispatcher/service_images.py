"""The ServiceImages service, by which workers learn which images their garbage collection must keep."""

from __future__ import annotations

from collections.abc import Callable, Container
from typing import Any

from swarmpy.api.v1 import service_images_pb2 as pb
from swarmpy.api.v1 import service_images_pb2_grpc
from swarmpy.errors import precondition
from swarmpy.manager.policy.history import kept_specs
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES, SWARM_IMAGES
from swarmpy.manager.store.view import StoreView
from swarmpy.registry.reference import parse_reference
from swarmpy.security.names import CertificateSubject

# ruff: noqa: N802  # the methods have the names that the proto gives them


class ServiceImagesServicer(service_images_pb2_grpc.ServiceImagesServicer):
    """Tells workers which images the cluster's services use.

    `connected` returns the nodes that have a session with this manager; `peer` identifies the caller.
    """

    def __init__(
        self, store: Store, connected: Callable[[], Container[str]], peer: Callable[[Any], CertificateSubject]
    ) -> None:
        self._store = store
        self._connected = connected
        self._peer = peer

    async def InUse(self, request: pb.ImagesInUseRequest, context: Any) -> pb.ImagesInUseResponse:
        used = service_images(self._leader_view(context))
        return pb.ImagesInUseResponse(names=[name for name in request.names if name in used])

    async def Expired(self, request: pb.ExpiredImages, context: Any) -> pb.ExpiredImages:
        view = self._leader_view(context)
        return pb.ExpiredImages(names=[name for name in request.names if view.get(SWARM_IMAGES, name) is None])

    def _leader_view(self, context: Any) -> StoreView:
        # Only the leader has sessions. Another manager's store may lack the newest services.
        if self._peer(context).node_id not in self._connected():
            raise precondition("the node has no session with this manager")
        return self._store.view()


def service_images(view: StoreView) -> set[str]:
    """Return every image that a service uses now or used in a version that is still stored.

    The names are in Docker's short form, such as `nginx:latest`.
    """
    specs = (spec for service in view.all(SERVICES) for spec in (service.spec, service.previous_spec) if spec)
    tasks = (
        *(spec.task for spec in (*specs, *kept_specs(view))),
        *(version.task for version in view.all(SERVICE_VERSIONS)),
    )
    images = {task.container.image for task in tasks}
    return {parse_reference(image).canonical().familiar() for image in images if image}
