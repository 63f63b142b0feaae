"""GPU requests from `--gpus`, Compose files and Docker API clients.

As in Docker, NVIDIA's container runtime provides the GPUs, and environment variables select them.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from swarmpy.errors import invalid, not_supported
from swarmpy.model.spec.service_spec import ContainerSpec
from swarmpy.parsing.pairs import split_csv
from swarmpy.util.units import is_whole_number

NVIDIA: Final = "nvidia"
ALL_GPUS: Final = -1
MAX_GPUS: Final = 1024
_DRIVER_CAPABILITIES: Final = ("compat32", "compute", "display", "graphics", "utility", "video")


class GpuRequest(NamedTuple):
    """A GPU request: the first `number` GPUs (`ALL_GPUS` for all), or those in `ids` (indexes or UUIDs)."""

    number: int = ALL_GPUS
    ids: Sequence[str] = ()
    capabilities: Sequence[str] = ()


def build_gpu_request(driver: str, number: int, ids: Sequence[str], capabilities: Sequence[str]) -> GpuRequest:
    """Validate a device request and return it as `GpuRequest`.

    Raises:
        SwarmError: NOT_SUPPORTED for a driver other than NVIDIA's; INVALID_ARGUMENT if `number` is too large.
    """
    if driver not in ("", NVIDIA):
        raise not_supported(f"the device driver {driver} (pass its device files as devices instead)")
    if number > MAX_GPUS:
        raise invalid(f"cannot request {number} GPUs: a container can have at most {MAX_GPUS}")
    return GpuRequest(number, ids, capabilities)


def with_gpus(container: ContainerSpec, gpus: GpuRequest) -> ContainerSpec:
    """Return the container spec with the NVIDIA runtime and the environment variables that select the GPUs."""
    chosen = gpus.ids or (["all"] if gpus.number < 0 else [str(number) for number in range(gpus.number)])
    used = [capability for capability in gpus.capabilities if capability in _DRIVER_CAPABILITIES]
    settings = {"NVIDIA_VISIBLE_DEVICES": chosen, "NVIDIA_DRIVER_CAPABILITIES": used}
    env = (f"{name}={','.join(values)}" for name, values in settings.items() if values)
    isolation = msgspec.structs.replace(container.isolation, runtime=container.isolation.runtime or NVIDIA)
    return msgspec.structs.replace(container, env=(*container.env, *env), isolation=isolation)


def parse_gpus(text: str) -> GpuRequest:
    """Parse a `--gpus` value such as `all`, `2`, `"device=0,1"` or `capabilities=utility,count=1`.

    Raises:
        SwarmError: INVALID_ARGUMENT for invalid syntax; NOT_SUPPORTED, as for `build_gpu_request`.
    """
    found: dict[str, str] = {}
    for field in split_csv(text):
        key, equals, value = field.partition("=")
        found |= {key: value} if equals else {"count": key}
    if unknown := found.keys() - {"count", "device", "capabilities", "driver"}:
        raise invalid(f'invalid GPUs "{text}": {min(unknown)} is not one of count, device, capabilities and driver')
    ids, capabilities = (found[key].split(",") if key in found else () for key in ("device", "capabilities"))
    return build_gpu_request(found.get("driver", ""), parse_gpu_count(found.get("count", "1")), ids, capabilities)


def parse_gpu_count(text: str) -> int:
    """Parse a GPU count: an integer, `all`, or -1, which Docker clients send for all.

    Raises:
        SwarmError: INVALID_ARGUMENT for anything else.
    """
    if text in ("all", str(ALL_GPUS)):
        return ALL_GPUS
    if not is_whole_number(text):
        raise invalid(f'invalid number of GPUs "{text}": use all or a whole number')
    return int(text)
