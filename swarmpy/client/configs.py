"""Client calls for configs."""

from __future__ import annotations

from swarmpy.client.data_objects import DataObjects
from swarmpy.client.results import UpdatedConfig
from swarmpy.model.spec.config import Config, ConfigSpec


class Configs(DataObjects[ConfigSpec, Config, UpdatedConfig]):
    """Config operations (`client.configs`). A `ref` is tried as a full id, a name, then a unique id prefix."""

    _noun, _row, _updated = "config", Config, UpdatedConfig
