"""Rules that stack files and the Engine API share for input that Docker accepts and our validation would not. Pure."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from swarmpy.model.endpoints import PublishMode
from swarmpy.model.spec import ServiceSpec
from swarmpy.model.states import ModeKind

_GROUP_ONLY: Final = re.compile(r":[\w.-]+")


def normalize_user(text: str) -> str:
    """Return a user as Docker reads what unset variables leave of `${UID}:${GID}`."""
    return f"0{text}" if _GROUP_ONLY.fullmatch(text) else text.removesuffix(":")


def normalize_volume_options(options: Mapping[str, str]) -> dict[str, str]:
    """Return options of the `local` driver without empty ones and `size`, and with the type that `o=bind` implies."""
    found = {name: value for name, value in options.items() if value and name != "size"}
    if {"bind", "rbind"} & set(found.get("o", "").split(",")):
        found.setdefault("type", "none")
    return found


def normalize_log_driver(name: str) -> str:
    """Return `loki`, which is built in, for the name of Docker's Loki plugin; any other name unchanged."""
    return "loki" if name.partition(":")[0] == "grafana/loki-docker-driver" else name


def exclusive_port(spec: ServiceSpec) -> int:
    """Return a host port that keeps a global service from starting a task beside the old one; 0 if it has none."""
    ports = spec.endpoint.ports if spec.mode.kind is ModeKind.GLOBAL else ()
    return next((port.published for port in ports if port.mode is PublishMode.HOST and port.published), 0)
