"""The connections that an upgrade resets, because each node restarts its load balancer."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from swarmpy.cli.confirmation import confirm_on_terminal, format_effects
from swarmpy.cli.session import Session
from swarmpy.errors import precondition
from swarmpy.model.networking.endpoints import AppProtocol, PublishMode, Transport

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.workload.service import Service


def confirm_resets(session: Session, *, yes: bool) -> None:
    """List the ports that may lose connections, if any. Raises FAILED_PRECONDITION if the user declines."""

    async def read(client: Client) -> list[str]:
        return list(reset_connections(row.service for row in await client.services.list()))

    heading = "As each node switches, its load balancer resets these open connections:"
    if (lines := session.run(read)) and not confirm_on_terminal(session, format_effects(heading, lines), yes=yes):
        raise precondition("the upgrade was not started: confirm at the prompt, or use --yes")


def reset_connections(services: Iterable[Service]) -> Iterator[str]:
    """Yield a line for each published TCP port that may lose open connections."""
    for service in sorted(services, key=lambda service: service.spec.name):
        for port in service.endpoint.ports:
            if port.published and port.mode is PublishMode.INGRESS and port.transport is Transport.TCP:
                if port.app_protocol is AppProtocol.HTTP:
                    which = "WebSockets and other long requests"
                elif port.proxy_protocol or service.counts_connections:
                    which = "all connections"
                else:
                    which = (
                        "only connections over IPv6 or localhost, or through a firewall other than ufw's `allow` rules"
                    )
                yield f"{service.spec.name}, port {port.published}: {which}"
