"""The status protocol between a remote client and `swarmpy system serve-status`: one JSON line per request line.

Client and host may run different releases, so fields may be added but not changed.
"""

from __future__ import annotations

from typing import Final

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.reasons import Reason

CHECK_REQUEST: Final = "check"
"""Asks for a `SocketStatus`."""
CLUSTER_REQUEST: Final = "cluster"
"""Asks for a `ClusterStatus`."""
MACHINE_REQUEST: Final = "machine"
"""Asks for a `MachineStatus`."""
MEMBERS_REQUEST: Final = "members"
"""Asks for a `MembersStatus`."""


class SocketFailure(msgspec.Struct, frozen=True):
    """The error that a client on the host itself would get for a socket."""

    code: Code
    message: str
    retryable: bool = False
    reason: str = ""

    def to_error(self) -> SwarmError:
        return SwarmError(self.code, self.message, retryable=self.retryable, reason=Reason.parse(self.reason))


class SocketStatus(msgspec.Struct, frozen=True):
    """The errors from connecting to the node's socket and to the manager's socket. None means that a socket works."""

    node: SocketFailure | None
    control: SocketFailure | None


class ClusterStatus(msgspec.Struct, frozen=True):
    """The cluster of the host's manager. `cluster_id` is empty if the manager does not respond."""

    cluster_id: str
    has_quorum: bool


class MembersStatus(msgspec.Struct, frozen=True):
    """The IDs of the host's node and of its swarm's nodes. All are empty if the host cannot tell."""

    node_id: str = ""
    managers: frozenset[str] = frozenset()
    workers: frozenset[str] = frozenset()


class MachineStatus(msgspec.Struct, frozen=True):
    """The details that `swarmpy info` reads from the node's machine rather than from its API."""

    state_dir: str
    kernel: str
    arch: str
    system: str
    system_version: str
    unified_cgroups: bool
    unsupported_limits: frozenset[str]
