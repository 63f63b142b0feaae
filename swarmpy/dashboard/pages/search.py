"""Search across all objects by name, id prefix, image, address or label."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple
from urllib.parse import urlencode

from swarmpy.dashboard.formatting import link
from swarmpy.dashboard.mirror import ClusterMirror
from swarmpy.dashboard.pages.base import Page, PageContext, contains_words, sort_key
from swarmpy.dashboard.pages.resources import volume_users

SUGGESTIONS: Final = 8
MIN_ID_PREFIX: Final = 4


class SearchMatch(NamedTuple):
    """A search result. `section` is the plural of the object's type."""

    section: str
    name: str
    url: str
    detail: str = ""


def search_results(view: PageContext) -> Page:
    return Page("search.html", "Search", {"shown": view.paginate(find_objects(view.mirror, view.text))})


def find_objects(mirror: ClusterMirror, text: str) -> list[SearchMatch]:
    """Return the matching objects: exact names first, then names that contain the text, then the rest."""
    text = text.strip().casefold()
    if not text:
        return []
    matches = [*_find_named(mirror, text), *_find_tasks(mirror, text)]
    return sorted(matches, key=lambda m: (m.name.casefold() != text, text not in m.name.casefold(), sort_key(m.name)))


def _has_id(object_id: str, text: str) -> bool:
    return len(text) >= MIN_ID_PREFIX and object_id.startswith(text)


def _filtered_list(section: str, name: str) -> str:
    return f"/{section}?{urlencode({'q': name})}"


def _find_named(mirror: ClusterMirror, text: str) -> Iterator[SearchMatch]:
    def matches(object_id: str, labels: Mapping[str, str], *texts: str) -> bool:
        pairs = (f"{key}={value}" for key, value in labels.items() if "=" in text)
        return _has_id(object_id, text) or contains_words(" ".join((*texts, *pairs)), text)

    for service in mirror.services.values():
        image = service.spec.task.container.image.partition("@")[0]
        if matches(service.id, service.spec.labels, service.name, image):
            section = "jobs" if service.spec.mode.kind.is_job else "services"
            yield SearchMatch(section, service.name, link(section, service.name), image)
    for stack in {service.stack for service in mirror.services.values()}:
        if contains_words(stack, text):
            yield SearchMatch("stacks", stack, link("stacks", stack))
    for node in mirror.nodes.values():
        if matches(node.id, node.spec.labels, node.name, node.addr):
            yield SearchMatch("nodes", node.name, link("nodes", node.id), node.addr)
    for network in mirror.networks.values():
        if matches(network.id, network.spec.labels, network.name, network.subnet):
            yield SearchMatch("networks", network.name, _filtered_list("networks", network.name), network.subnet)
    for config in mirror.configs.values():
        if matches(config.id, config.spec.labels, config.name):
            yield SearchMatch("configs", config.name, link("configs", config.name))
    for secret in mirror.secrets.values():
        if matches(secret.id, secret.spec.labels, secret.name):
            yield SearchMatch("secrets", secret.name, _filtered_list("secrets", secret.name))
    for volume in volume_users(mirror):
        if contains_words(volume, text):
            yield SearchMatch("volumes", volume, _filtered_list("volumes", volume))


def _find_tasks(mirror: ClusterMirror, text: str) -> Iterator[SearchMatch]:
    """Yield the tasks whose id starts with `text`, or whose full name is `text`.

    Partial names do not match, because a service's many tasks would push the service itself out of the results.
    """
    for task in mirror.tasks.values():
        has_name = "." in text and task.is_wanted and mirror.task_name(task).casefold() == text
        if (has_name or _has_id(task.id, text)) and (service := mirror.services.get(task.service_id)):
            url = f"{link('services', service.name)}?tab=logs&task={task.id}"
            yield SearchMatch("tasks", mirror.task_name(task), url, mirror.node_name(task.node_id))
