"""Polling of the nodes' progress through a root CA rotation."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from typing import TYPE_CHECKING, Final

from swarmpy.model.base import Model
from swarmpy.model.cluster.rotation import nodes_needing_certificate, nodes_not_trusting_root
from swarmpy.model.states import enum_name
from swarmpy.util.clock import Clock

if TYPE_CHECKING:
    from swarmpy.client.client import Client

POLL_INTERVAL_S: Final = 0.2


class RootProgress(Model, frozen=True):
    """The progress of a root CA rotation.

    `certificates` counts the nodes with a new certificate and `roots` those that trust the new root. `behind` names the
    others, such as `w3 (down)`. `digest` is the new root's, in hexadecimal as Docker shows it.
    """

    digest: str
    nodes: int
    certificates: int
    roots: int
    behind: tuple[str, ...]

    @property
    def is_done(self) -> bool:
        return self.roots == self.nodes


async def follow_root(client: Client, clock: Clock, show: Callable[[RootProgress], None]) -> None:
    """Wait until all nodes have a certificate from the cluster's newest root CA and trust it.

    An offline node is waited for until it returns, is removed, or its certificate expires.
    """
    while True:
        started_s = clock.monotonic()
        progress = await _fetch_progress(client, clock.now())
        show(progress)
        if progress.is_done:
            return
        await clock.sleep(max(POLL_INTERVAL_S, clock.monotonic() - started_s))


async def _fetch_progress(client: Client, now_s: float) -> RootProgress:
    found, nodes = await client.cluster.get(), await client.nodes.list()
    root_ca = found.cluster.root_ca
    without_new_certificate = nodes_needing_certificate(root_ca, nodes, now_s)
    # No node is told to trust the next root until all have certificates from it.
    without_new_root = nodes if root_ca.next is not None else nodes_not_trusting_root(root_ca, nodes, now_s)
    newest = found.roots[-1].cert_pem
    return RootProgress(
        digest=f"sha256:{sha256(newest.encode()).hexdigest()}",
        nodes=len(nodes),
        certificates=len(nodes) - len(without_new_certificate),
        roots=len(nodes) - len(without_new_root),
        behind=tuple(f"{node.name} ({enum_name(node.state)})" for node in without_new_certificate or without_new_root),
    )
