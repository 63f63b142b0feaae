"""The stack that a stored row belongs to."""

from __future__ import annotations

from swarmpy.model.config import Config
from swarmpy.model.network import Network
from swarmpy.model.secret import Secret
from swarmpy.model.service import Service
from swarmpy.model.spec import STACK_LABEL


def stack_of(row: Service | Network | Config | Secret) -> str:
    """Return the name of the row's stack, or "" if it belongs to none."""
    return row.spec.labels.get(STACK_LABEL, "")
