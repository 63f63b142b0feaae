"""GPUs of a stack's service: `gpus`, and `deploy.resources.reservations.devices`."""

from __future__ import annotations

from swarmpy.notation.gpus import ALL, Gpus, asked_gpus, parse_number
from swarmpy.stack import values
from swarmpy.stack.faults import StackDiagnostics
from swarmpy.stack.files.tree import Node


def gpus(keys: dict[str, Node], path: str, faults: StackDiagnostics) -> list[Gpus]:
    """Parse all of a service's GPU requests."""
    if "gpus" in keys and not isinstance(keys["gpus"].value, list):
        found = faults.read(keys, "gpus", path, _number)
        return [] if found is None else [found]
    each = faults.read_each(keys, "gpus", path, _request)
    for name in ("deploy", "resources", "reservations"):
        path, keys = f"{path}.{name}", keys[name].mapping if name in keys else {}
    return [one for _, one in (*each, *faults.read_each(keys, "devices", path, _request))]


def _number(node: Node) -> Gpus:
    return asked_gpus("", parse_number(values.text(node)), (), ())


def _request(node: Node) -> Gpus:
    keys = node.mapping
    ids, capabilities = (values.strings(keys[name]) if name in keys else () for name in ("device_ids", "capabilities"))
    number = parse_number(values.text(keys["count"])) if "count" in keys else ALL
    return asked_gpus(values.text(keys["driver"]) if "driver" in keys else "", number, ids, capabilities)
