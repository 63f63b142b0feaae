"""The allow-list of spec fields, and the check of a spec against it.

A field that is not listed must have its default value, so a new option is refused until someone classifies it: in
`swarmpy/model/spec/fields.py` for services, and here for networks, secrets and configs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Final, TypeAlias

import msgspec

from swarmpy.model.allowlist import node_access
from swarmpy.model.allowlist.exceptions import NeededException
from swarmpy.model.networking.network import NetworkSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.fields import FIELDS, Deployer, defaults, fields_of
from swarmpy.model.spec.secret import SecretSpec


class Fields:
    """The allow-list entry for one struct. It sorts the fields into three groups, each given as space-separated names.

    Args:
        free: fields that may have any value. A struct in such a field is checked by its own entry.
        checked: fields that are examined by `needs`, or by `stack_access` if they name other objects.
        refused: fields that must have their default value, like fields that are not listed at all.
    """

    def __init__(
        self,
        free: str = "",
        *,
        checked: str = "",
        refused: str = "",
        needs: Callable[[Any], Iterable[NeededException]] | None = None,
    ) -> None:
        self.permitted = frozenset((*free.split(), *checked.split()))
        self.refused = frozenset(refused.split())
        self.needs = needs


AllowList: TypeAlias = Mapping[type, Fields]


def _service_fields(struct: type) -> Fields:
    free, checked, refused = (" ".join(f.name for f in fields_of(struct) if f.deployer is rule) for rule in Deployer)
    return Fields(free, checked=checked, refused=refused, needs=node_access.SERVICE_NEEDS.get(struct))


SPEC_FIELDS: Final[AllowList] = {
    **{struct: _service_fields(struct) for struct in FIELDS},
    NetworkSpec: Fields(
        "internal attachable options given ipv6",
        checked="name labels driver subnet gateway ip_range aux_addresses config_only config_from",
        needs=node_access.network_needs,
    ),
    # A template can read only the secrets, configs and environment of the task that mounts it.
    SecretSpec: Fields("data template_driver", checked="name labels"),
    ConfigSpec: Fields("data template_driver", checked="name labels"),
}
"""The allow-list for deployers. The allow-lists of restricted Docker API sockets are derived from it."""

_UNCLASSIFIED: Final = Fields()


def find_needs(spec: msgspec.Struct, allow_list: AllowList = SPEC_FIELDS) -> Iterator[NeededException]:
    """Yield everything in a spec, at any depth, that the allow-list does not permit without an exception."""
    fields = allow_list.get(type(spec), _UNCLASSIFIED)
    for name, default in defaults(type(spec)).items():
        value = getattr(spec, name)
        if value == default:
            continue
        if name not in fields.permitted:
            yield NeededException(name, name.replace("_", " "))
        elif isinstance(value, msgspec.Struct):
            yield from (need.under(name) for need in find_needs(value, allow_list))
        elif isinstance(value, tuple) and value and isinstance(value[0], msgspec.Struct):
            for number, item in enumerate(value):
                yield from (need.under(f"{name}[{number}]") for need in find_needs(item, allow_list))
    if fields.needs is not None:
        yield from fields.needs(spec)
