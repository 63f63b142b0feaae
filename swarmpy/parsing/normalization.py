"""Normalization of input that Docker accepts but our validation would reject, for stack files and the Engine API."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import ModeKind

_GROUP_ONLY: Final = re.compile(r":[\w.-]+")


def normalize_user(text: str) -> str:
    """Normalize a partly empty `${UID}:${GID}` as Docker does: `:1000` becomes `0:1000`, and `1000:` becomes `1000`."""
    return f"0{text}" if _GROUP_ONLY.fullmatch(text) else text.removesuffix(":")


def normalize_volume_options(options: Mapping[str, str]) -> dict[str, str]:
    """Normalize `local` volume options: drop empty ones and `size`, and default `type` to `none` for `o=bind`."""
    found = {name: value for name, value in options.items() if value and name != "size"}
    if {"bind", "rbind"} & set(found.get("o", "").split(",")):
        found.setdefault("type", "none")
    return found


def normalize_log_driver(name: str) -> str:
    """Return `loki`, which is built in, for the name of Docker's Loki plugin; any other name unchanged."""
    return "loki" if name.partition(":")[0] == "grafana/loki-docker-driver" else name


def exclusive_port(spec: ServiceSpec) -> int:
    """Return a global service's fixed host-mode port, or 0 if it has none. Such a port prevents start-first updates."""
    ports = spec.endpoint.ports if spec.mode.kind is ModeKind.GLOBAL else ()
    return next((port.published for port in ports if port.mode is PublishMode.HOST and port.published), 0)
