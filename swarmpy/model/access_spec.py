"""The cluster's settings for remote access by users."""

from typing import Final

from swarmpy.model.base import Model


class AccessSpec(Model, frozen=True):
    """Managers serve users on the TCP port `port` (0: off). `names` are further DNS names or IP addresses of it."""

    port: int = 0
    names: tuple[str, ...] = ()


DEFAULT_ACCESS: Final = AccessSpec()
