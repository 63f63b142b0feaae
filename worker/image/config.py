"""Parsing of OCI and Docker image configs into frozen dataclasses. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.registry.platforms import Platform, normalize_platform
from swarmpy.registry.reference import is_digest
from swarmpy.util import lenient_json

_NS_PER_S: Final = 1e9


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """An image's health check. Durations are in seconds; 0 means unset.

    `test` starts with NONE, CMD or CMD-SHELL. Empty means inherit, which for an image means no check.
    """

    test: tuple[str, ...]
    interval_s: float = 0.0
    timeout_s: float = 0.0
    start_period_s: float = 0.0
    start_interval_s: float = 0.0
    retries: int = 0


@dataclass(frozen=True, slots=True)
class HistoryEntry:
    """One build step in an image's history."""

    created: str
    created_by: str
    comment: str
    empty_layer: bool


@dataclass(frozen=True, slots=True)
class ImageConfig:
    """A parsed image config. `entrypoint`, `cmd` and `shell` are None if unset."""

    platform: Platform
    user: str
    env: tuple[str, ...]
    entrypoint: tuple[str, ...] | None
    cmd: tuple[str, ...] | None
    working_dir: str
    exposed_ports: tuple[str, ...]
    volumes: tuple[str, ...]
    labels: Mapping[str, str]
    stop_signal: str
    healthcheck: HealthCheck | None
    shell: tuple[str, ...] | None
    args_escaped: bool
    diff_ids: tuple[str, ...]
    created: str
    history: tuple[HistoryEntry, ...]

    @classmethod
    def decode(cls, raw: bytes, where: str) -> ImageConfig:
        """Parse an image config from JSON. `where` names the image in error messages.

        Raises:
            SwarmError: CORRUPT.
        """
        try:
            document = lenient_json.decode(raw, _RawImageConfig)
        except msgspec.MsgspecError as error:
            raise SwarmError(Code.CORRUPT, f"the configuration of {where} cannot be read: {error}") from error
        if bad := [diff_id for diff_id in document.rootfs.diff_ids or () if not is_digest(diff_id)]:
            raise SwarmError(Code.CORRUPT, f"the configuration of {where} has an invalid layer digest {bad[0][:80]!r}")
        inner = document.config or _RawContainerConfig()
        return cls(
            platform=normalize_platform(document.os or "linux", document.architecture or "", document.variant or ""),
            user=inner.user or "",
            env=tuple(inner.env or ()),
            entrypoint=_to_argv(inner.entrypoint),
            cmd=_to_argv(inner.cmd),
            working_dir=inner.working_dir or "",
            exposed_ports=tuple(sorted(inner.exposed_ports or ())),
            volumes=tuple(sorted(inner.volumes or ())),
            labels=dict(inner.labels or {}),
            stop_signal=inner.stop_signal or "",
            healthcheck=_parse_healthcheck(inner.healthcheck),
            shell=_to_argv(inner.shell),
            args_escaped=bool(inner.args_escaped),
            diff_ids=tuple(document.rootfs.diff_ids or ()),
            created=document.created or "",
            history=tuple(
                HistoryEntry(row.created or "", row.created_by or "", row.comment or "", bool(row.empty_layer))
                for row in document.history or ()
            ),
        )


# None means that the image does not set the field.
class _RawHealthcheck(msgspec.Struct, rename="pascal"):
    test: tuple[str, ...] | None = None
    interval: int | None = None
    timeout: int | None = None
    start_period: int | None = None
    start_interval: int | None = None
    retries: int | None = None


class _RawContainerConfig(msgspec.Struct, rename="pascal"):
    user: str | None = None
    env: tuple[str, ...] | None = None
    # The oldest Docker images have a string here.
    entrypoint: tuple[str, ...] | str | None = None
    cmd: tuple[str, ...] | str | None = None
    working_dir: str | None = None
    exposed_ports: dict[str, Any] | None = None
    volumes: dict[str, Any] | None = None
    labels: dict[str, str] | None = None
    stop_signal: str | None = None
    healthcheck: _RawHealthcheck | None = None
    shell: tuple[str, ...] | None = None
    args_escaped: bool | None = None


class _RawHistoryEntry(msgspec.Struct):
    created: str | None = None
    created_by: str | None = None
    comment: str | None = None
    empty_layer: bool | None = None


class _RawRootFs(msgspec.Struct):
    diff_ids: tuple[str, ...] | None = None


class _RawImageConfig(msgspec.Struct):
    architecture: str | None = None
    os: str | None = None
    variant: str | None = None
    created: str | None = None
    config: _RawContainerConfig | None = None
    rootfs: _RawRootFs = msgspec.field(default_factory=_RawRootFs)
    history: tuple[_RawHistoryEntry, ...] | None = None


def _to_argv(value: tuple[str, ...] | str | None) -> tuple[str, ...] | None:
    if isinstance(value, str):
        return ("/bin/sh", "-c", value)
    return value


def _parse_healthcheck(found: _RawHealthcheck | None) -> HealthCheck | None:
    if found is None:
        return None
    return HealthCheck(
        test=_normalize_test(tuple(found.test or ())),
        interval_s=(found.interval or 0) / _NS_PER_S,
        timeout_s=(found.timeout or 0) / _NS_PER_S,
        start_period_s=(found.start_period or 0) / _NS_PER_S,
        start_interval_s=(found.start_interval or 0) / _NS_PER_S,
        retries=found.retries or 0,
    )


def _normalize_test(args: tuple[str, ...]) -> tuple[str, ...]:
    """Normalize a health check test. As in Docker, an unknown form is ignored and does not stop the image running."""
    match args:
        case ("CMD", _, *_) | ("NONE",):
            return args
        case ("CMD-SHELL", line, *_):
            return ("CMD-SHELL", line)  # the shell would treat the rest as positional parameters
    return ()
