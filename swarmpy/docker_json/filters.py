"""Docker's list filters, as both the CLI and the Engine API apply them.

An object must pass every filter. A filter with several values is passed by any of them, except that all labels must
match. Invalid values raise INVALID_ARGUMENT.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, TypeAlias

from swarmpy.docker_json.container_network import exposed_ports, has_port, is_on_network
from swarmpy.docker_json.container_summary import container_labels
from swarmpy.docker_json.identifiers import to_docker_id
from swarmpy.errors import invalid
from swarmpy.model.spec.container import Container, ContainerStatus, HealthState
from swarmpy.model.spec.pattern import parse_pattern
from swarmpy.model.states import enum_name
from swarmpy.model.storage.volume import LOCAL, LocalVolume
from swarmpy.parsing.choices import parse_bool
from swarmpy.registry.names import without_digest

Filters: TypeAlias = Mapping[str, Sequence[str]]
"""The values of each known filter; empty if it was not given."""

VOLUME_FILTERS: Final = ("dangling", "driver", "label", "name")

CONTAINER_FILTERS: Final = (
    *("ancestor", "before", "exited", "expose", "health", "id", "is-task", "isolation"),
    *("label", "name", "network", "publish", "since", "status", "volume"),
)
"""`isolation` applies only to Windows, and is ignored."""

_CHOICES: Final = {
    "health": [enum_name(state) for state in HealthState],
    # Containers here never become `dead`, but cleanup scripts filter on it.
    "status": [*(enum_name(status) for status in ContainerStatus), "dead"],
}


def matches_all(filters: Filters, tests: Mapping[str, Callable[[str], bool]]) -> bool:
    """Return whether all filters named in `tests` pass.

    A filter passes if it was not given, or if its test accepts any of its values.
    """
    return all(not filters[key] or any(map(test, filters[key])) for key, test in tests.items())


def matches_labels(labels: Mapping[str, str], wanted: Iterable[str]) -> bool:
    """Return whether `labels` match every `key` or `key=value` in `wanted`."""
    for text in wanted:
        key, equals, value = text.partition("=")
        if key not in labels or (equals and labels[key] != value):
            return False
    return True


def matches_name(name: str, patterns: Sequence[str]) -> bool:
    """Return whether any of the regular expressions is found in `name`; True if there are none."""
    for pattern in patterns:
        try:
            if parse_pattern(pattern).is_in(name):
                return True
        except ValueError as error:
            raise invalid(f"invalid filter 'name={pattern}': {error}") from error
    return not patterns


def matches_volume(volume: LocalVolume, filters: Filters) -> bool:
    """Return whether a volume passes `VOLUME_FILTERS`."""
    tests: dict[str, Callable[[str], bool]] = {
        "dangling": lambda value: parse_bool(value) is not bool(volume.used_by),
        "driver": lambda value: value == (volume.driver or LOCAL),
        "name": lambda value: matches_name(volume.name, (value,)),
    }
    return matches_labels(volume.labels, filters["label"]) and matches_all(filters, tests)


def check_container_filters(filters: Filters) -> None:
    """Raise INVALID_ARGUMENT for an unknown `health` or `status`."""
    for key, choices in _CHOICES.items():
        for value in filters[key]:
            if value not in choices:
                raise invalid(f"invalid filter '{key}={value}': use one of {', '.join(choices)}")


def selects_stopped(filters: Filters) -> bool:
    """Return whether the filters ask for stopped containers too."""
    return bool(filters["status"] or filters["exited"])


def matches_container(container: Container, filters: Filters, created_at: Mapping[str, float]) -> bool:
    """Return whether a container passes `CONTAINER_FILTERS`.

    Args:
        created_at: the creation times (Unix seconds) of the containers that `before` and `since` name.
    """
    state = container.state
    tests: dict[str, Callable[[str], bool]] = {
        "ancestor": lambda value: _uses_image(container, value),
        "before": lambda value: container.created_at < created_at[value],
        "since": lambda value: container.created_at > created_at[value],
        "exited": lambda value: state.status is ContainerStatus.EXITED and str(state.exit_code or 0) == value,
        "expose": lambda value: has_port(value, exposed_ports(container), exposed=True),
        "publish": lambda value: has_port(value, container.ports),
        "health": lambda value: enum_name(state.health) == value,
        "id": lambda value: container.id.startswith(value) or to_docker_id(container.id).startswith(value),
        "is-task": lambda value: bool(container.service_id) is parse_bool(value),
        "name": lambda value: matches_name(container.name, (value,)) or matches_name(f"/{container.name}", (value,)),
        "network": lambda value: is_on_network(container, value),
        "status": lambda value: enum_name(state.status) == value,
        "volume": lambda value: any(value in (mount.source, mount.target) for mount in container.mounts),
    }
    return matches_labels(container_labels(container), filters["label"]) and matches_all(filters, tests)


def _uses_image(container: Container, image: str) -> bool:
    """Return whether a container was created from `image`, given as an ID or a name with optional tag or digest."""
    name = container.config.task.container.image
    names = {name, without_digest(name), f"{without_digest(name)}:latest"}
    digits = image.removeprefix("sha256:")
    is_id = bool(digits) and container.image_id.removeprefix("sha256:").startswith(digits)
    return image in names or f"{image}:latest" in names or is_id
