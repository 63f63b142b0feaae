"""A cache of container list entries, and conversion of container documents to Docker-style IDs."""

from __future__ import annotations

from collections import OrderedDict
from typing import Any, Final

import msgspec

from swarmpy.docker.container_summary import container_summary, status_text
from swarmpy.engine_api import container_ids
from swarmpy.model.container import Container
from swarmpy.model.network import CONTAINER

MOST: Final = 1024
_READ: Final = ("Id", "Image", "ImageID", "SizeRw")
"""Fields that callers read; all others are stored as encoded JSON."""


class ContainerSummaryCache:
    """A cache of container list entries. An entry is rebuilt when its `Container` object is replaced by a change."""

    def __init__(self) -> None:
        self._kept: OrderedDict[str, tuple[Container, dict[str, Any]]] = OrderedDict()

    def get(self, one: Container, now: float) -> dict[str, Any]:
        """Return a container's list entry, to which the caller may add fields; `now` is Unix time."""
        known = self._kept.get(one.id)
        if known is None or known[0] is not one:
            row = shown(container_summary(one, now), one)
            packed = {key: row[key] if key in _READ else msgspec.Raw(msgspec.json.encode(row[key])) for key in row}
            known = self._kept[one.id] = one, packed
            if len(self._kept) > MOST:
                self._kept.popitem(last=False)
        return {**known[1], "Status": status_text(one.state, now)}


def shown(document: dict[str, Any], one: Container) -> dict[str, Any]:
    """Adapt a container document for Docker clients, converting container IDs to Docker's form."""
    document["Id"] = container_ids.to_docker(one.id)
    config = document.get("Config", {})
    if not (config.get("Entrypoint") or one.config.task.container.command):
        config["Entrypoint"] = None  # if a client sent an empty list back, it would override the image's
    host = document["HostConfig"]
    for name in ("NetworkMode", "PidMode", "IpcMode"):
        mode = host.get(name, "")
        if mode.startswith(CONTAINER):
            host[name] = f"{CONTAINER}{container_ids.to_docker(mode.removeprefix(CONTAINER))}"
    return document
