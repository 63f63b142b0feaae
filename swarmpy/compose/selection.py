"""Selects the part of a stack that is needed to deploy only some of its services."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from swarmpy.compose.builds import with_base_images
from swarmpy.compose.configs_secrets import used_data
from swarmpy.compose.convert import ConvertedStack
from swarmpy.compose.diagnostics import StackDiagnostic, did_you_mean
from swarmpy.compose.key_paths import node_at
from swarmpy.compose.networks import used_networks
from swarmpy.compose.order import StackService, all_dependencies
from swarmpy.compose.warning_format import join_words
from swarmpy.errors import invalid


def select_services(stack: ConvertedStack, chosen: Collection[str]) -> ConvertedStack:
    """Return the chosen services with the networks, secrets, configs and images that they use.

    Args:
        chosen: names as in the file, or with the stack's prefix. If empty, the whole stack is selected.

    Raises:
        SwarmError: INVALID_ARGUMENT for an unknown name.
    """
    known = {service.spec.name: service.short for service in stack.services} | {
        service.short: service.short for service in stack.services
    }
    known = {short.replace(".", "-"): short for short in known.values()} | known  # as in the commands that we print
    for name in chosen:
        if name not in known:
            hint = did_you_mean(name, known.values()) or ": check its name, and add --profile if it has a profile"
            raise invalid(f"the Compose file has no enabled service {name}{hint}")
    shorts = {known[name] for name in chosen}
    if len(shorts) in (0, len(stack.services)):
        return stack
    # Keep indirect dependencies: if A depends on C only through B, and B is not chosen, A still comes after C.
    ancestors = all_dependencies(stack.services)
    services = [
        replace(service, after=tuple(short for short in ancestors[service.short] if short in shorts))
        for service in stack.services
        if service.short in shorts
    ]
    used = used_data([service.spec for service in services])
    return replace(
        stack,
        services=services,
        networks=used_networks(stack.networks, (service.spec.task.networks for service in services)),
        data=tuple(item for item in stack.data if (item.kind.key, item.name) in used),
        images=with_base_images(stack.images, [image for image in stack.images if shorts.intersection(image.services)]),
    )


def check_dependencies(
    chosen: Sequence[StackService], whole: Sequence[StackService], deployed: Collection[str]
) -> Iterator[StackDiagnostic]:
    """Check the dependencies of the services that were chosen for a partial deploy.

    Yield an error if a dependency is neither chosen nor deployed. Yield a warning if a chosen service depends on the
    completion of a job that is not chosen, because that job will not run again.

    Args:
        whole: all services of the files.
        deployed: the names of the stack's present services.
    """
    by_short, ancestors = {service.short: service for service in whole}, all_dependencies(whole)
    shorts = {service.short for service in chosen}
    for service in chosen:
        assert service.node is not None, "everything in a converted stack has its node"
        location, path = node_at(service.node, "depends_on").location, f"services.{service.short}.depends_on"
        left_out = [short for short in ancestors[service.short] if short not in shorts]
        if absent := [short for short in left_out if by_short[short].spec.name not in deployed]:
            verb = "is" if len(absent) == 1 else "are"
            message = f": {join_words(absent)} {verb} not deployed: add `{' '.join(absent)}` to the command"
            yield StackDiagnostic(location, path, message)
        elif jobs := [short for short in service.after_completed if short in left_out]:
            message = f"does not run {join_words(jobs)} again: to do so, add `{' '.join(jobs)}` to the command"
            yield StackDiagnostic(location, path, message, is_remark=True)
