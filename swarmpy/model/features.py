"""What a release can store. A cluster's level is the lowest of its managers, and rises once all have a newer one."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from swarmpy.errors import invalid

LEVEL: Final = 7
"""What this release can do."""

CONFIGS: Final = 2
"""The level from which on configs may be stored."""

NETWORKS: Final = 3
"""The level from which on networks may be stored, and services that join them."""

PORTS: Final = 4
"""The level from which on ports may be published otherwise than by TCP on every node's data address."""

HOST_PORTS: Final = 6
"""The level from which on services may be stored whose tasks have several ports of their node for one target."""

CREDENTIALS: Final = 4
"""The level from which on services may be stored with credentials for their image's registry."""

ATTACHMENTS: Final = 5
"""The level from which on single containers may be on networks."""

ISOLATION: Final = 5
"""The level from which on services may be stored whose containers have devices, privileges or security options."""

RUNTIMES: Final = 6
"""The level from which on services may be stored whose containers another program runs than usual."""

VOLUME_OPTIONS: Final = 5
"""The level from which on services may be stored that have nodes make volumes with options."""

FILES: Final = 6
"""The level from which on services may be stored whose tasks see secrets or configs as files."""

PREFERENCES: Final = 6
"""The level from which on services may be stored that have placement preferences."""

PLACEMENT: Final = 6
"""The level from which on services may be stored with constraints that Docker Swarm does not have, or a strategy."""

GENERIC_RESOURCES: Final = 6
"""The level from which on services may be stored that reserve what only some nodes say that they have."""

MOUNTS: Final = 6
"""The level from which on services may be stored with volumes of another driver than `local`, and with options of file
systems in memory beside `size` and `mode`."""

SECRETS: Final = 6
"""The level from which on secrets may be stored."""

RESULTS: Final = 6
"""The level from which on the row that a request was answered with is kept for retries by its id, not whole."""

MODES: Final = 6
"""The level from which on services may be stored that are not replicated ones."""

UNSERVED_PORTS: Final = 6
"""The level from which on nodes are stored with the published ports that they cannot serve."""

OPEN_STDIN: Final = 6
"""The level from which on services may be stored whose containers have a standard input that stays open."""

DRIVER_OPTIONS: Final = 6
"""The level from which on services and networks may be stored with what means something to Docker's drivers alone."""

LOGS: Final = 6
"""The level from which on services may be stored whose logs are sent to receivers, or have more options than sizes."""

ENCRYPTION: Final = 6
"""The level from which on encrypted networks may be stored, and the keys for them."""

MACVLAN: Final = 6
"""The level from which on networks may be stored that are the nodes' LAN, or keep addresses from tasks."""

MOVES: Final = 6
"""The level from which on tasks may be moved to other nodes for the balance alone."""

ROOT_ROTATION: Final = 6
"""The level from which on a cluster's root certificate may be replaced, and nodes are stored with what they trust."""

AUTOLOCK: Final = 6
"""The level from which on managers may be locked."""

CLOSED_PORTS: Final = 7
"""The level from which on tasks are stored with the target ports on which they do not listen."""

RETRIES: Final = 7
"""The level from which on services are stored with the revision at which their failed slots were to start again."""

VOLUME_AFFINITY: Final = 7
"""The level from which on volume claims are stored, and services may choose their volume affinity."""

REGISTRY_TOKENS: Final = 7
"""The level from which on services may be stored with a bearer token for their image's registry."""

VARIABLE: Final = "SWARMPY_FEATURE_LEVEL"
"""Has a node act as one of an older release would, so that an upgrade can be tried out."""


def level_of(environ: Mapping[str, str]) -> int:
    """Return the level of this node.

    Raises:
        SwarmError: INVALID_ARGUMENT, the environment asks for one that this release does not have.
    """
    text = environ.get(VARIABLE, "") or str(LEVEL)
    if not text.isdecimal() or not 1 <= int(text) <= LEVEL:
        raise invalid(f"{VARIABLE}={text}: this release has the feature levels 1 to {LEVEL}")
    return int(text)
