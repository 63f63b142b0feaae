"""Feature levels, which gate what may be stored while managers run different releases.

Every manager decodes every row, and any of them may become the leader. An older one would stop at a table that it does
not know. An unknown field is worse: it would drop that silently the next time it writes the row. So nothing new may be
stored until all managers understand it.

Each manager reports its release's `LEVEL`. The cluster's level is the lowest of those, and never falls. A write that
needs a higher level is rejected, with the advice to upgrade. Here three managers go from level 13 to 14:

    managers     cluster   a field that needs level 14
    13, 13, 13   13        unknown to all of them
    14, 14, 13   13        rejected by the upgraded ones, whichever leads
    14, 14, 14   14        stored; from now on, no manager can be downgraded

During `swarm upgrade` the cluster's level is held until `--finalize`, so that a rollback stays possible.

A running cluster is at `LAST_LEVEL` or at `LEVEL`, so only what this release adds needs a constant and a check. See
`swarmpy.model.cluster.upgrade_path`. Workers do not count, since they store no rows, so each feature must also decide
what a worker of `LAST_RELEASE` does with it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from swarmpy.errors import invalid

LEVEL: Final = 14
"""The feature level of this release."""

LAST_RELEASE: Final = "0.9.0"
"""The only earlier release that may run in a swarm with this one."""

LAST_LEVEL: Final = 13
"""The feature level of `LAST_RELEASE`. Everything that it can store needs no check of the level."""

FIXED_VIPS: Final = 14  # COMPAT(0.11.0)
"""The feature level from which every manager gives a service the virtual IP that its network reserves for it."""

DATA_RULES: Final = 14  # COMPAT(0.11.0)
"""The feature level at which this release's rules for data begin."""

EXPECTED_PORTS: Final = 14  # COMPAT(0.11.0)
"""The feature level from which a task must listen on undeclared ports too before it is ready."""

RESTORE_TESTS: Final = 14  # COMPAT(0.11.0)
"""The feature level from which the backups of databases get restore tests."""

LEVEL_ENV_VAR: Final = "SWARMPY_FEATURE_LEVEL"
"""Environment variable that makes a node act like the last release, for testing upgrades."""


def read_feature_level(environ: Mapping[str, str]) -> int:
    """Return this node's feature level.

    Raises:
        SwarmError: INVALID_ARGUMENT if the environment requests a level that this release does not support.
    """
    text = environ.get(LEVEL_ENV_VAR, "") or str(LEVEL)
    if not text.isdecimal() or not LAST_LEVEL <= int(text) <= LEVEL:
        raise invalid(f"{LEVEL_ENV_VAR}={text}: this release supports feature levels {LAST_LEVEL} to {LEVEL}")
    return int(text)
