"""Container metadata that log drivers attach to each line."""

from __future__ import annotations

import socket
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Final

from swarmpy.model.logs.log_attributes import render_tag, select_attributes
from swarmpy.util.ids import short_id
from swarmpy.util.template.optional_fields import FreeFormMapping
from swarmpy.worker.logs.format import Stream

SEVERITY: Final = {Stream.STDERR: 3, Stream.STDOUT: 6}
"""Syslog severities: error for stderr, info for stdout."""
_DAEMON: Final = "swarmpyd"


@dataclass(frozen=True, slots=True)
class LogSource:
    """The origin of a log: a container, or a plain process task, which has no image. `created_at` is Unix time."""

    id: str
    name: str
    image_id: str = ""
    image_name: str = ""
    argv: tuple[str, ...] = ()
    created_at: float = 0.0
    labels: Mapping[str, str] = field(default_factory=dict)
    variables: Mapping[str, str] = field(default_factory=dict)

    @property
    def created(self) -> str:
        """The creation time in RFC 3339."""
        return datetime.fromtimestamp(self.created_at, UTC).isoformat().replace("+00:00", "Z")

    def tag(self, options: Mapping[str, str], default: str = "{{.ID}}") -> str:
        """Render the `tag` option's template. Raises ValueError if it is invalid."""
        fields = {
            "ID": short_id(self.id),
            "FullID": self.id,
            "Name": self.name,
            "ImageID": short_id(self.image_id),
            "ImageFullID": self.image_id,
            "ImageName": self.image_name,
            "DaemonName": _DAEMON,
            "Hostname": socket.gethostname(),
            "Command": " ".join(self.argv),
            "ContainerID": self.id,
            "ContainerName": f"/{self.name}",
            "ContainerImageID": self.image_id,
            "ContainerImageName": self.image_name,
            "ContainerEntrypoint": next(iter(self.argv), ""),
            "ContainerArgs": self.argv[1:],
            "ContainerCreated": self.created,
            "ContainerEnv": [f"{name}={value}" for name, value in self.variables.items()],
            "ContainerLabels": FreeFormMapping(self.labels),
            "Config": FreeFormMapping(options),
        }
        return render_tag(options.get("tag") or default, fields)

    def attributes(self, options: Mapping[str, str]) -> dict[str, str]:
        """Return the labels and environment variables that the options select. Raises ValueError for a bad pattern."""
        return select_attributes(options, self.labels, self.variables)
