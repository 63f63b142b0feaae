"""The lasting effects of an adoption on later deploys: its volumes, images, container names and node."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec

from swarmpy.compose.discovery import is_marked_for_a_proxy, mounts_docker_socket
from swarmpy.compose.pull_policy import PullPolicy, keeps_digest
from swarmpy.deploy.image_resolver import with_image
from swarmpy.deploy.packing.bind_mounts import BindMount, bind_mounts
from swarmpy.deploy.packing.project_files import printable
from swarmpy.deploy.packing.project_volumes import with_mounts
from swarmpy.model.networking.network import PREDEFINED
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, ServiceSpec
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.states import MountType
from swarmpy.model.storage.engines import DATABASE_LABEL
from swarmpy.model.storage.services.shared_volumes import START_NODES_LABEL
from swarmpy.model.validate.names import check_alias

if TYPE_CHECKING:
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.deploys.adoption import AdoptedImage, AdoptedPath, Adoption
    from swarmpy.model.workload.service import Service


def path_key(source: str, directory: Path) -> str:
    """Return `source` relative to `directory`, as a stack file would write it. This is the same in any checkout."""
    relative = os.path.relpath(source, directory)
    return relative if relative.split("/")[0] in (".", "..") else f"./{relative}"


def with_volumes(service: StackService, paths: Sequence[AdoptedPath], directory: Path) -> StackService:
    """Return a service with volumes in place of the bind mounts of adopted paths and their subpaths.

    If a volume bind-mounted an adopted path through `driver_opts`, those options are removed.
    """
    copies = {path.volume for path in paths}
    mounts = [
        msgspec.structs.replace(mount, driver="", driver_options={}) if mount.source in copies else mount
        for mount in service.spec.task.container.mounts
    ]
    for bind in bind_mounts(service):
        if (volume := _as_volume(bind, paths, directory)) is not None:
            mounts[mounts.index(bind.mount)] = volume
    return with_mounts(service, mounts)


def _as_volume(bind: BindMount, paths: Sequence[AdoptedPath], directory: Path) -> Mount | None:
    """Return the volume mount that replaces a bind mount; None if its source was not adopted.

    A read-only mount is replaced only if the adoption lists its exact path. Other read-only mounts are configuration,
    which a deploy uploads.
    """
    for path in sorted(paths, key=lambda path: -len(path.node_path)):
        local_path = posixpath.normpath(directory / path.key) if path.key else ""
        for root in filter(None, (local_path, path.node_path)):
            is_below = bind.source.startswith(f"{root}/") and not bind.mount.read_only
            if bind.source == root or is_below:
                subpath = "/".join(filter(None, (path.subpath, bind.source[len(root) + 1 :])))
                options = {"nocopy": "true"} | ({"subpath": subpath} if subpath else {})
                labels = {STACK_LABEL: bind.service.spec.labels[STACK_LABEL]}
                return msgspec.structs.replace(
                    bind.mount, type=MountType.VOLUME, source=path.volume, options=options, labels=labels
                )
    return None


def with_container_names(stack: ConvertedStack, adoption: Adoption, existing: Sequence[Service]) -> ConvertedStack:
    """Return the stack with aliases such as `blog-web-1`, by which a proxy's configuration may name a container.

    A service that is already deployed gets no new aliases, because adding an alias would replace its tasks. Such a
    service may lack the aliases if an older release of swarmpy adopted it.
    """
    deployed = {service.name: service.spec.task.networks for service in existing}

    def named(service: StackService) -> StackService:
        spec = service.spec
        prefixes = {f"{adoption.project}{first}{service.short}{second}" for first in "-_" for second in "-_"}
        numbered = (old.name for old in adoption.containers if old.name[-1:].isdigit())
        names = [name for name in numbered if name.rstrip("0123456789") in prefixes]
        if spec.name in deployed:
            names = [name for name in names if any(name in network.aliases for network in deployed[spec.name])]
        names = [name for name in names if not any(check_alias("", name))]
        networks = tuple(
            msgspec.structs.replace(network, aliases=tuple(dict.fromkeys((*network.aliases, *names))))
            if network.target not in PREDEFINED
            else network
            for network in spec.task.networks
        )
        task = msgspec.structs.replace(spec.task, networks=networks)
        return replace(service, spec=msgspec.structs.replace(spec, task=task))

    return replace(stack, services=list(map(named, stack.services)))


def with_labels(stack: ConvertedStack, labels: Mapping[str, Mapping[str, str]]) -> ConvertedStack:
    """Return the stack with more labels, given by service name."""

    def labeled(service: StackService) -> StackService:
        merged = {**service.spec.labels, **labels.get(service.spec.name, {})}
        return replace(service, spec=msgspec.structs.replace(service.spec, labels=merged))

    return replace(stack, services=list(map(labeled, stack.services)))


def on_node(stack: ConvertedStack, node_id: str, where: Callable[[ServiceSpec], bool] = bool) -> ConvertedStack:
    """Return the stack with a label on its services that asks the scheduler to start them on the node `node_id`.

    Only the services for which `where` returns true get the label.
    """
    specs = (service.spec for service in stack.services)
    return with_labels(stack, {spec.name: {START_NODES_LABEL: node_id} for spec in specs if where(spec)})


def _needs_common_node(spec: ServiceSpec) -> bool:
    """Return whether a service may be a reverse proxy that sees only its node's containers, or a proxy's backend.

    A backend counts even if it has swarmpy routes, since the proxy serves it until the routes get their ports.
    """
    return mounts_docker_socket(spec) or is_marked_for_a_proxy(spec)


def with_images(stack: ConvertedStack, images: Mapping[str, AdoptedImage]) -> ConvertedStack:
    """Return the stack with each service in `images` set to its adopted image, so that the service needs no build."""

    def kept(service: StackService, image: AdoptedImage) -> StackService:
        labels = service.spec.labels | ({DATABASE_LABEL: image.database} if image.database else {})
        return replace(service, spec=msgspec.structs.replace(with_image(service.spec, image.image), labels=labels))

    services = [
        kept(service, images[service.short]) if service.short in images else service for service in stack.services
    ]
    return _without_builds(replace(stack, services=services), images)


def _without_builds(stack: ConvertedStack, services: Collection[str]) -> ConvertedStack:
    builds = (
        replace(build, services=tuple(short for short in build.services if short not in services))
        for build in stack.images
    )
    return replace(stack, images=tuple(build for build in builds if build.services))


def pulled_services(images: Mapping[str, AdoptedImage], deployed: Mapping[str, str]) -> set[str]:
    """Return the services that still run their adopted image, if that image came from a registry.

    `deployed` maps each service to the image that it runs now.
    """
    pulled = (short for short, image in images.items() if image.tag_digest or not is_swarm_image(image.image))
    return {short for short in pulled if deployed.get(short) == images[short].image}


def candidate_images(request: DeployRequest, adoption: Adoption) -> dict[str, AdoptedImage]:
    """Return the adopted images that a deploy may keep, by service.

    A service qualifies if its `image` in the file is unchanged and `--build` does not rebuild it.
    """
    built = {short for image in request.desired.images for short in image.services if request.images.build}
    named = {
        service.short: service.spec.task.container.image
        for service in request.desired.services
        if service.short not in built
    }
    return {short: image for short, image in adoption.images.items() if named.get(short) == image.named}


def keeps_image(image: AdoptedImage, service: StackService, deployed: Service | None, tag_digest: str) -> bool:
    """Return whether a deploy leaves a service on its adopted image. `tag_digest` is empty if no registry has the tag.

    The tag may already have pointed to a newer image before the adoption, without Compose pulling that image. So only a
    change of the tag after the adoption counts.
    """
    # The stack has been removed. Before that, a newer image than the adopted one may have run on the service's data.
    if deployed is None:
        return not tag_digest and is_swarm_image(image.image)
    if deployed.spec.task.container.image != image.image or (tag_digest and service.pull_policy is PullPolicy.ALWAYS):
        return False
    has_data = bool(deployed.mounts.written)
    is_pinned = keeps_digest(service.spec, service.pull_policy, has_data=has_data)
    return is_pinned or tag_digest in ("", image.tag_digest)


async def find_tag_digest(resolver: ServiceImageResolver, named: str) -> str:
    latest = await resolver.latest(named) if named and "@" not in named else ""
    return latest.partition("@")[2] if isinstance(latest, str) else ""


async def apply_adoption(
    listener: MessageListener,
    request: DeployRequest,
    adoption: Adoption,
    existing: Sequence[Service],
    resolver: ServiceImageResolver,
) -> DeployRequest:
    """Return the request of a later deploy, changed so that it keeps using the adopted volumes and images."""
    deployed = {service.name: service for service in existing}
    images, directory = {}, request.images.directory
    candidates = candidate_images(request, adoption)
    running = {
        service.short: deployed[service.spec.name].spec.task.container.image
        for service in request.desired.services
        if service.spec.name in deployed
    }
    desired = _without_builds(request.desired, pulled_services(candidates, running))
    # Services with `build` are skipped below, because a deploy keeps their last image anyway.
    built = {short for image in desired.images for short in image.services}
    for service in () if request.takes_new_images else desired.services:
        if service.short not in candidates or service.short in built:
            continue
        image, before = candidates[service.short], deployed.get(service.spec.name)
        digest = await find_tag_digest(resolver, image.named)
        if keeps_image(image, service, before, digest):
            images[service.short] = image
            if digest and not image.image.endswith(digest):
                command = request.upgrade_command(service.short)
                listener.warn(
                    f"Note: {service.spec.name} keeps the image that it ran under Compose; to take the current "
                    f"{image.named}, run `{command}`"
                )
    services = [with_volumes(service, adoption.paths, directory) for service in request.desired.services]
    sources = {mount.source for service in services for mount in service.spec.task.container.mounts}
    for path in adoption.paths:
        if path.volume in sources and path.is_copied and not request.quiet:
            name = printable(path.key or path.node_path)
            remedy = "" if path.subpath else "; to send a file from there, mount it on top with `:ro`"
            listener.warn(
                f"Note: the adopted volume {path.volume} is mounted instead of {name}, so edits there have no "
                f"effect{remedy}"
            )
    whole = [with_volumes(service, adoption.paths, directory) for service in request.whole]
    desired = on_node(with_images(replace(desired, services=services), images), adoption.node_id, _needs_common_node)
    return replace(request, desired=with_container_names(desired, adoption, existing), whole=whole)
