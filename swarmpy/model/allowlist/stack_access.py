"""What a spec needs outside its stack: other objects, names that other stacks use, and the managers.

A stack owns the networks, secrets and configs that have its label. Volumes are not stored in the cluster, so a stack
owns the volumes whose names start with `<stack>_`. Everything that a stack creates must have such a name. The node also
checks that no other stack has created the volume.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Final, Protocol

from msgspec.structs import replace

from swarmpy.model.allowlist.exceptions import ExceptionKind, Exceptions, NeededException
from swarmpy.model.allowlist.fields import find_needs
from swarmpy.model.cluster import constraints
from swarmpy.model.networking.network import PREDEFINED, NetworkSpec
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.model.spec.secret import SecretSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, NetworkAttachment, ServiceSpec
from swarmpy.model.spec.swarm_image import belongs_to, is_swarm_image
from swarmpy.model.states import MountType
from swarmpy.model.storage.volume import OWNER_LABEL
from swarmpy.model.workload.template import without_owner

WORKERS_ONLY: Final = "node.role==worker"
CONSTRAINTS_PATH: Final = "task.placement.constraints"
_OFF_MANAGERS: Final = (WORKERS_ONLY, "node.role!=manager")
_ON_MANAGERS: Final = ("node.role==manager", "node.role!=worker")
_PLACEHOLDER: Final = re.compile(r"\{\{\s*\.(Service\.(?:ID|Name)|Task\.(?:ID|Name|Slot)|Node\.(?:ID|Hostname))\s*\}\}")
"""The placeholders whose values the author of a spec cannot choose, unlike labels and template functions."""
_TEMPLATE_HINT: Final = "use only placeholders such as {{.Task.Slot}}, without labels or functions"


class Neighbors(Protocol):
    """The lookups in the cluster's state that are needed to decide what belongs to a stack."""

    def find(self, kind: ExceptionKind, ref: str) -> tuple[str, str] | None:
        """Return the name and the stack of a network, secret, config or auth service; None if it is missing."""

    def is_taken(self, name: str) -> bool:
        """Return whether a name with the stack's prefix belongs to another stack, as `shop_eu_db` does to `shop_eu`."""


@dataclass(frozen=True, slots=True)
class StackAccess:
    """Checks that specs use nothing outside their stack, unless the caller's allow-list `exceptions` permit it.

    `stack` is empty for specs that belong to no stack.
    """

    stack: str
    exceptions: Exceptions
    neighbors: Neighbors

    def refusals(self, spec: ServiceSpec | NetworkSpec | SecretSpec | ConfigSpec) -> list[NeededException]:
        """Return the restricted settings in a spec that the caller's exceptions do not allow."""
        needs = list(find_needs(spec))
        if self.stack and not self._owns_name(spec.name):
            needs.append(NeededException("name", f"the name {spec.name}", hint=self._name_hint(spec.name)))
        if isinstance(spec, ServiceSpec):
            needs += self._service_needs(spec)
        return self.exceptions.unmet(needs)

    def confine(self, spec: ServiceSpec) -> ServiceSpec:
        """Return the spec without two defaults that reach outside the stack, unless exceptions allow them.

        The first default is that tasks may run on managers. The second is that Compose gives a service its short name
        as an alias on each network. On a shared network, `db` would get some of the connections that other stacks make
        to their own `db`. This also labels the stack's volumes with their owner (`OWNER_LABEL`).
        """
        task = (spec if self.exceptions.allow(ExceptionKind.MANAGERS) else _on_workers(spec)).task
        networks = tuple(self._without_short_alias(spec, attachment) for attachment in task.networks)
        mounts = tuple(self._with_owner(spec, mount) for mount in task.container.mounts)
        return replace(spec, task=replace(task, networks=networks, container=replace(task.container, mounts=mounts)))

    def restored(self, earlier: ServiceSpec, current: ServiceSpec) -> ServiceSpec:
        """Return the spec that a rollback from `current` to `earlier` stores."""
        return earlier if self.exceptions.allow(ExceptionKind.MANAGERS) else keep_off_managers(earlier, current)

    def _with_owner(self, spec: ServiceSpec, mount: Mount) -> Mount:
        mount = without_owner(mount)
        is_own = mount.type is MountType.VOLUME and _sample(mount.source, spec).startswith(f"{self.stack}_")
        if not is_own or self.exceptions.allow(ExceptionKind.VOLUME, _volume_pattern(mount)):
            return mount
        return replace(mount, labels={**mount.labels, OWNER_LABEL: self.stack})

    def _without_short_alias(self, spec: ServiceSpec, attachment: NetworkAttachment) -> NetworkAttachment:
        short = self._short_name(spec)
        if self._is_private(attachment) or self.exceptions.allow(ExceptionKind.ALIAS, short):
            return attachment
        return replace(attachment, aliases=tuple(alias for alias in attachment.aliases if alias.lower() != short))

    def _service_needs(self, spec: ServiceSpec) -> Iterator[NeededException]:
        container = spec.task.container
        if is_swarm_image(container.image) and not belongs_to(container.image, self.stack):
            yield NeededException(
                "task.container.image", "a swarm image of another stack", hint="upload it for this stack"
            )
        yield from self._placement_needs(spec)
        yield from self._label_needs("task.container.labels", container.labels)
        for number, mount in enumerate(container.mounts):
            yield from self._mount_needs(f"task.container.mounts[{number}]", spec, mount)
        for kind, references in ((ExceptionKind.SECRET, container.secrets), (ExceptionKind.CONFIG, container.configs)):
            for number, reference in enumerate(references):
                yield from self._object_needs(f"task.container.{kind}s[{number}]", kind, reference.source)
        for number, route in enumerate(spec.routes):
            for name in route.secret_names:
                yield from self._object_needs(f"routes[{number}]", ExceptionKind.SECRET, name)
            for name in route.config_names:
                yield from self._object_needs(f"routes[{number}]", ExceptionKind.CONFIG, name)
            if route.forward_auth:  # the auth service gets the users' cookies, and the route's tasks get its verdict
                yield from self._object_needs(f"routes[{number}]", ExceptionKind.AUTH, route.forward_auth.service)
        for number, attachment in enumerate(spec.task.networks):
            if attachment.target in PREDEFINED:
                continue
            path, is_private = f"task.networks[{number}]", self._is_private(attachment)
            yield from self._object_needs(path, ExceptionKind.NETWORK, attachment.target)
            for alias in attachment.aliases:
                yield from self._dns_name_needs(f"{path}.aliases", spec, alias, is_private=is_private)
            if container.hostname:
                yield from self._dns_name_needs(
                    "task.container.hostname", spec, container.hostname, is_private=is_private
                )

    def _placement_needs(self, spec: ServiceSpec) -> Iterator[NeededException]:
        if not _has_constraint(spec, _OFF_MANAGERS):
            yield NeededException(CONSTRAINTS_PATH, "running on managers", ExceptionKind.MANAGERS)
        for constraint in map(constraints.parse, spec.task.placement.constraints):
            # A constraint on another stack's service would reveal which nodes that service runs on.
            if constraint.key == constraints.SERVICE and self.stack:
                for name in constraint.value.split("|"):
                    if not self._owns_name(name):
                        yield NeededException(CONSTRAINTS_PATH, f"a constraint on the service {name} outside the stack")

    def _label_needs(self, path: str, labels: Mapping[str, str]) -> Iterator[NeededException]:
        if labels.get(STACK_LABEL, self.stack) != self.stack:
            yield NeededException(path, f"the label {STACK_LABEL} of another stack", hint="remove it")

    def _mount_needs(self, path: str, spec: ServiceSpec, mount: Mount) -> Iterator[NeededException]:
        if mount.type is MountType.BIND:
            for parent in map(str, PurePosixPath(mount.source).parents):
                if self.exceptions.allow(ExceptionKind.BIND, parent):
                    hint = f"mount {parent} instead: a task that mounts it could make this path a symbolic link"
                    yield NeededException(path, f"a bind mount of {mount.source}", hint=hint)
        yield from self._label_needs(path, mount.labels)
        if mount.type is not MountType.VOLUME or not mount.source:
            return
        name = _sample(mount.source, spec)
        if "{{" in name:
            yield NeededException(path, f"the volume {mount.source}", hint=_TEMPLATE_HINT)
        elif not self._owns_name(name):
            yield NeededException(
                path, f"the volume {mount.source} outside the stack", ExceptionKind.VOLUME, _volume_pattern(mount)
            )

    def _object_needs(self, path: str, kind: ExceptionKind, ref: str) -> Iterator[NeededException]:
        if name := self._foreign_name(kind, ref):
            noun = "auth service" if kind is ExceptionKind.AUTH else kind
            yield NeededException(path, f"the {noun} {name} outside the stack", kind, name)

    def _dns_name_needs(
        self, path: str, spec: ServiceSpec, text: str, *, is_private: bool
    ) -> Iterator[NeededException]:
        """Yield the exception that a service needs to use `text` as a DNS name, if any.

        A name that could belong to another stack is restricted even on a private network, because another stack's
        service may join that network too.
        """
        name = _sample(text, spec).lower()
        if "{{" in name:
            yield NeededException(path, f"the DNS name {text}", hint=_TEMPLATE_HINT)
            return
        is_plain = name == self._short_name(spec) or not {".", "_"} & set(name)
        is_own = name == spec.name.lower() or ("." not in name and self._owns_name(name, ignore_case=True))
        if not is_own and not (is_plain and is_private):
            value = "*" if "{{" in text else name
            yield NeededException(
                path, f"the DNS name {text}", ExceptionKind.ALIAS, value, f"use a name like {self.stack}_NAME"
            )

    def _is_private(self, attachment: NetworkAttachment) -> bool:
        return attachment.target in PREDEFINED or not self._foreign_name(ExceptionKind.NETWORK, attachment.target)

    def _foreign_name(self, kind: ExceptionKind, ref: str) -> str:
        """Return the name of the object `ref` if it is outside the stack, and otherwise "".

        A missing object is judged by its name alone, so that the result does not reveal whether the object exists.
        """
        found = self.neighbors.find(kind, ref)
        if found is None:
            return "" if not self.stack or self._owns_name(ref) else ref
        name, stack = found
        return "" if stack == self.stack else name

    def _owns_name(self, name: str, *, ignore_case: bool = False) -> bool:
        prefix = f"{self.stack.lower() if ignore_case else self.stack}_"
        return bool(self.stack) and name.startswith(prefix) and not self.neighbors.is_taken(name)

    def _name_hint(self, name: str) -> str:
        prefix = f"{self.stack}_"
        return f"use no further _ after {prefix}" if name.startswith(prefix) else f"start it with {prefix}"

    def _short_name(self, spec: ServiceSpec) -> str:
        return spec.name.removeprefix(f"{self.stack}_").lower()


def keep_off_managers(earlier: ServiceSpec, current: ServiceSpec) -> ServiceSpec:
    """Return `earlier`, with a constraint to worker nodes added if `current` has such a constraint."""
    return _on_workers(earlier) if _has_constraint(current, _OFF_MANAGERS) else earlier


def _on_workers(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with `WORKERS_ONLY`, unless it already selects a role."""
    if _has_constraint(spec, _OFF_MANAGERS + _ON_MANAGERS):
        return spec
    placement = replace(spec.task.placement, constraints=(*spec.task.placement.constraints, WORKERS_ONLY))
    return replace(spec, task=replace(spec.task, placement=placement))


def _volume_pattern(mount: Mount) -> str:
    """Return a volume's name or, if it has placeholders, the pattern that covers all their values."""
    literal, placeholder, _ = mount.source.partition("{{")
    return f"{literal}*" if placeholder else literal


def _has_constraint(spec: ServiceSpec, wanted: tuple[str, ...]) -> bool:
    return any(str(constraints.parse(text)).lower() in wanted for text in spec.task.placement.constraints)


def _sample(template: str, spec: ServiceSpec) -> str:
    """Expand the placeholders of `_PLACEHOLDER` with typical values, and leave all others."""
    return _PLACEHOLDER.sub(lambda match: spec.name if match[1].endswith(".Name") else "1", template)
