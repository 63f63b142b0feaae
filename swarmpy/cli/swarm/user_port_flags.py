"""The flags of `swarm init` and `swarm update` for the user port."""

from __future__ import annotations

from typing import Final

import msgspec

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues
from swarmpy.model.access_spec import AccessSpec

USER_PORT_FLAGS: Final = (
    Flag("user-port", "PORT", "TLS port on which managers serve users, usually 2376; 0 closes it (default: 0)"),
    Flag(
        "user-port-name",
        "NAME",
        "Other DNS name or IP address at which Docker's client reaches it; replaces the list, empty clears it",
        many=True,
    ),
)


def apply_user_port_flags(access: AccessSpec, flags: FlagValues) -> AccessSpec:
    """Return `access` with the given flags applied."""
    if (port := flags.number("user-port", lowest=0, highest=65_535)) is not None:
        access = msgspec.structs.replace(access, port=port)
    if names := flags.items("user-port-name"):
        access = msgspec.structs.replace(access, names=tuple(name.lower() for name in names if name))
    return access
