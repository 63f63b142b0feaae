"""The part of `swarmpyd --self-test` that refuses the upgrade of a swarm that is too old for this release.

The node still runs its previous release, and so may the CLI and the leader that drive the upgrade. A manager's node
judges the whole swarm. A worker cannot read the swarm's state, so it judges only itself, which matters if the upgrade
skips all managers. A node also refuses while its tasks use two trees of one project directory.
"""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path
from typing import Final

import grpc
import msgspec

from swarmpy.api.v1 import node_pb2, node_pb2_grpc
from swarmpy.client import Client
from swarmpy.errors import precondition
from swarmpy.linux.json_lines import is_listening
from swarmpy.model.cluster.upgrade_path import SHORT_STEPS, is_upgradable
from swarmpy.model.features import LAST_LEVEL
from swarmpy.rpc.dial import manager_channel
from swarmpy.security import identity as identities

TIMEOUT_S: Final = 20.0


def check_swarm(state_dir: Path) -> None:
    """Raise FAILED_PRECONDITION if this node runs in a swarm that may not be upgraded to this release.

    Other errors mean that the node's manager did not respond. A node that is stopped passes.
    """
    if not asyncio.run(_may_upgrade(state_dir)):
        raise precondition(SHORT_STEPS)
    if is_listening(str(state_dir / "run" / "node.sock")) and (service := _user_of_second_tree(state_dir)):
        raise precondition(
            "old and new tasks use two copies of a project directory: let updates end, or run "
            f"`swarmpy stack deploy` for all services, then retry. The old task is of {service}"
        )


class _TreeUser(msgspec.Struct):
    service: str


def _user_of_second_tree(state_dir: Path) -> str:
    """Return a service with a task in a forked tree of a project directory; empty if there is none.

    COMPAT(0.11.0): 0.9.0 synchronizes such a tree with the current one, and this release does not.
    """
    for tree in state_dir.glob("volumes/*/_data/.swarmpy/*/files"):
        record = tree.with_name("users")
        if tree.parent.name.isdecimal() and record.is_file():
            # 0.9.0 ignores a damaged record too, and removes the record when it retires the tree.
            with contextlib.suppress(FileNotFoundError, msgspec.DecodeError):
                for user in msgspec.json.decode(record.read_bytes(), type=list[_TreeUser]):
                    return user.service
    return ""


async def _may_upgrade(state_dir: Path) -> bool:
    async with Client.connect(state_dir=state_dir, timeout_s=TIMEOUT_S) as client:
        if is_listening(str(state_dir / "run" / "control.sock")):
            return is_upgradable((await client.cluster.get()).cluster.feature_level, await client.nodes.list())
        if not is_listening(str(state_dir / "run" / "node.sock")):
            return True
        is_outdated = (await client.node.info()).description.is_outdated
    identity = identities.load(state_dir) if is_outdated else None
    if identity is None or identity.is_locked:  # a locked node is a manager, which checks the swarm when it starts
        return True
    return any(await asyncio.gather(*(_is_upgraded(identity, address) for address in identity.managers)))


async def _is_upgraded(identity: identities.Identity, address: str) -> bool:
    """Return whether the manager at an address responds, and runs this release or a later one."""
    async with manager_channel(identity, address) as channel:
        try:
            health = await node_pb2_grpc.HealthStub(channel).Check(node_pb2.HealthRequest(), timeout=TIMEOUT_S)
        except grpc.RpcError:
            return False
    return bool(health.feature_level > LAST_LEVEL)
