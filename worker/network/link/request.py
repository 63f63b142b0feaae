"""The netlink request type."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Request:
    """An encoded netlink request.

    Attributes:
        purpose: a description for error messages, such as `add the address 10.0.0.2/24 to eth0`.
        fine: the errno values which mean that the desired state already exists.
    """

    data: bytes
    purpose: str
    fine: frozenset[int] = frozenset()
