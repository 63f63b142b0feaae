"""The flags of `swarm init` and `swarm update` for the cluster's log settings."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues
from swarmpy.model.logs.settings import LogSettings
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.parsing.pairs import parse_labels
from swarmpy.util import units

LOG_FLAGS: Final = (
    Flag("default-log-driver", "DRIVER", 'Log driver of the services that set none; "" restores json-file'),
    Flag("default-log-opt", "KEY=VALUE", "Option of the default log driver", many=True),
    Flag("log-budget", "BYTES", "Disk space on each node for the logs of removed tasks (default: 1G)"),
    Flag("log-retention", "DURATION", "How long nodes keep the logs of removed tasks; 0 keeps none (default: 14d)"),
)


def apply_log_flags(settings: LogSettings, flags: FlagValues) -> LogSettings:
    """Return the settings with the flags applied. Setting the driver discards the previous driver's options."""
    driver = settings.default_driver
    if (name := flags.text("default-log-driver")) is not None:
        driver = LogDriver(name)
    for option in flags.parse_items("default-log-opt", lambda text: parse_labels((text,))):
        driver = replace(driver, options={**driver.options, **option})
    retention_s, budget_bytes = flags.parse("log-retention", units.parse_lifetime_s), flags.memory_bytes("log-budget")
    return LogSettings(
        retention_s=settings.retention_s if retention_s is None else retention_s,
        budget_bytes=settings.budget_bytes if budget_bytes is None else budget_bytes,
        default_driver=driver,
    )
