"""The cluster's settings for task logs."""

from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.spec.service_spec import LogDriver


class LogSettings(Model, frozen=True):
    """How each node keeps the logs of removed tasks, and the log driver of services that have none.

    A log is kept for `retention_s` after its task has ended (0: not at all), as long as the node's kept logs fit in
    `budget_bytes`.
    """

    retention_s: float = 14 * 86400.0
    budget_bytes: int = 1 << 30
    default_driver: LogDriver = LogDriver()


DEFAULT_LOG_SETTINGS: Final = LogSettings()
