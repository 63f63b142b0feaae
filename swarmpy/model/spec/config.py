"""Configs: named, versioned data that the cluster stores for tasks."""

from typing import Final

from swarmpy.model.spec.payloads import DataObject, DataSpec

TEMPLATE_DRIVER: Final = "golang"
"""The only supported template driver."""

MAX_CONFIG_BYTES: Final = 1000 * 1024


class ConfigSpec(DataSpec, frozen=True):
    """The user-defined part of a config. `data` is arbitrary bytes, at most `MAX_CONFIG_BYTES`.

    If `template_driver` is `TEMPLATE_DRIVER`, placeholders in the data are expanded for each task.
    """


class Config(DataObject, frozen=True):
    """A stored config, written by the API. `number` is the data's current version, counted from 1."""

    spec: ConfigSpec = ConfigSpec()
