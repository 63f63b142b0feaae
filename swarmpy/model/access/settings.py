"""The cluster's settings for remote access by users."""

from typing import Final

from swarmpy.model.base import Model


class AccessSpec(Model, frozen=True):
    """The settings of the managers' TLS port for users.

    `port` is the TCP port, or 0 if it is disabled. `names` are additional DNS names or IP addresses at which users
    reach it.
    """

    port: int = 0
    names: tuple[str, ...] = ()


DEFAULT_ACCESS: Final = AccessSpec()
