"""GPUs that a container is to have, as `--gpus`, Compose files and Docker's clients ask for them. Pure.

NVIDIA's runtime gives them to it, and is told by variables which ones, as Docker's engine tells it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

import msgspec

from swarmpy.errors import invalid, not_supported
from swarmpy.model.spec import ContainerSpec
from swarmpy.notation.pairs import csv_fields
from swarmpy.units import is_whole_number

NVIDIA: Final = "nvidia"
ALL: Final = -1
MOST: Final = 1024
_DRIVER_CAPABILITIES: Final = ("compat32", "compute", "display", "graphics", "utility", "video")


class Gpus(NamedTuple):
    """The first `number` of them, `ALL` for every one that the node has, or those with `ids`, numbers or UUIDs."""

    number: int = ALL
    ids: Sequence[str] = ()
    capabilities: Sequence[str] = ()


def asked_gpus(driver: str, number: int, ids: Sequence[str], capabilities: Sequence[str]) -> Gpus:
    """Return what a request for devices of a driver asks for.

    Raises:
        SwarmError: NOT_SUPPORTED, the driver is none for GPUs of NVIDIA; INVALID_ARGUMENT, no node has that many.
    """
    if driver not in ("", NVIDIA):
        raise not_supported(f"the device driver {driver} (name the files of its devices as devices instead)")
    if number > MOST:
        raise invalid(f"{number} GPUs: a container can have at most {MOST}")
    return Gpus(number, ids, capabilities)


def with_gpus(container: ContainerSpec, gpus: Gpus) -> ContainerSpec:
    """Return a container that is given GPUs."""
    chosen = gpus.ids or (["all"] if gpus.number < 0 else [str(number) for number in range(gpus.number)])
    used = [one for one in gpus.capabilities if one in _DRIVER_CAPABILITIES]
    told = {"NVIDIA_VISIBLE_DEVICES": chosen, "NVIDIA_DRIVER_CAPABILITIES": used}
    variables = (f"{name}={','.join(values)}" for name, values in told.items() if values)
    isolation = msgspec.structs.replace(container.isolation, runtime=container.isolation.runtime or NVIDIA)
    return msgspec.structs.replace(container, env=(*container.env, *variables), isolation=isolation)


def parse_gpus(text: str) -> Gpus:
    """Return what `all`, `2`, `"device=0,1"` or `capabilities=utility,count=1` asks for.

    Raises:
        SwarmError: INVALID_ARGUMENT, it is none of these; NOT_SUPPORTED, as for `asked_gpus`.
    """
    found: dict[str, str] = {}
    for field in csv_fields(text):
        key, equals, value = field.partition("=")
        found |= {key: value} if equals else {"count": key}
    if unknown := found.keys() - {"count", "device", "capabilities", "driver"}:
        raise invalid(f'invalid GPUs "{text}": {min(unknown)} is not one of count, device, capabilities and driver')
    ids, capabilities = (found[key].split(",") if key in found else () for key in ("device", "capabilities"))
    return asked_gpus(found.get("driver", ""), parse_number(found.get("count", "1")), ids, capabilities)


def parse_number(text: str) -> int:
    """Return how many `all` or a whole number is; -1 is what Docker's clients write for all.

    Raises:
        SwarmError: INVALID_ARGUMENT, it is neither.
    """
    if text in ("all", str(ALL)):
        return ALL
    if not is_whole_number(text):
        raise invalid(f'invalid number of GPUs "{text}": use all or a whole number')
    return int(text)
