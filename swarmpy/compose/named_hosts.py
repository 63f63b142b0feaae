"""Dependencies that a Compose file leaves out, but that a service's environment shows, such as `DB_HOST=db`. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from typing import Final

from swarmpy.compose.order import StackService, find_cycle
from swarmpy.model.spec.service_spec import ServiceSpec

_HOST_VARIABLE: Final = re.compile("HOST|SERVER|ADDR", re.IGNORECASE)
_URL_HOST: Final = re.compile(r"(?://|@)([\w.-]+)(?:[/?]|$)")
_HOST_WITH_PORT: Final = re.compile(r"(?<![\w.-])([\w.-]+):\d+\b")


def with_named_hosts(services: Sequence[StackService], names: Collection[str]) -> list[StackService]:
    """Make each service in `names` depend on the services that its environment names as hosts, avoiding cycles."""
    after = {service.short: service.after for service in services}
    for service in (service for service in services if service.spec.name in names):
        for host in named_hosts(service.spec):
            if host in after and host not in after[service.short]:
                extended = after | {service.short: (*after[service.short], host)}
                after = after if find_cycle(extended) else extended
    return [replace(service, after=after[service.short]) for service in services]


def named_hosts(spec: ServiceSpec) -> Iterator[str]:
    """Yield the values in a service's environment that look like host names."""
    for entry in spec.task.container.env:
        name, _, value = entry.partition("=")
        if _HOST_VARIABLE.search(name):
            yield value
        yield from _URL_HOST.findall(value)
        yield from _HOST_WITH_PORT.findall(value)
