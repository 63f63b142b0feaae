"""Helper services, which the managers run for another service: its hook job, and the loader of its database dump.

Listings leave them out, and commands that act on many services skip them. A helper's name contains a dot, which users
cannot put in a service's name, so the names never collide.
"""

from typing import Final

from swarmpy.model.workload.hook import is_hook_job
from swarmpy.util.ids import short_id

_LOADER_INFIX: Final = ".restore-"


def loader_name(service_name: str, transfer_id: str) -> str:
    return f"{service_name}{_LOADER_INFIX}{short_id(transfer_id)}"


def is_helper(service_name: str) -> bool:
    return is_hook_job(service_name) or _LOADER_INFIX in service_name


def helped_name(service_name: str) -> str:
    """Return the name of the service that a helper belongs to. Other names are returned unchanged."""
    return service_name.rpartition(".")[0] if is_helper(service_name) else service_name
