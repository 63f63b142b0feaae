"""Listing, lookup, tagging, removal and pruning of the node's images."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.model.spec.labels import PruneFilter
from swarmpy.registry.platforms import Platform
from swarmpy.registry.reference import Reference, parse_reference
from swarmpy.worker.concurrency.fairness import iterate_cooperatively
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.types import Container, ImageRecord
from swarmpy.worker.image.holds import InUseImageTracker
from swarmpy.worker.image.local import LocalImages
from swarmpy.worker.image.types import IMAGE_LABEL, SERVICE_LABEL, Image, to_registry_descriptor

IMAGE_ID: Final = re.compile("(?:sha256:)?([0-9a-f]{4,64})")  # or an ID prefix


@dataclass(frozen=True, slots=True)
class ImageEntry:
    """An image with all its names, which are in short form and sorted.

    `created_at_s` is the Unix time at which the image reached this node. `image` is None if the image is corrupt or
    incomplete, and `problem` then gives the reason. `for_service` is set if all its names come from pulls for services.
    """

    digest: str
    names: tuple[str, ...]
    created_at_s: float
    image: Image | None
    problem: str = ""
    used_by: tuple[str, ...] = ()
    for_service: bool = False

    @property
    def id(self) -> str:
        """The image's ID, or its digest if it is damaged."""
        return self.image.config_digest if self.image is not None else self.digest

    @property
    def tags(self) -> tuple[str, ...]:
        """The names that have a tag."""
        return tuple(name for name in self.names if "@" not in name)


@dataclass(frozen=True, slots=True)
class ImageRemovalResult:
    """The result of a removal: the removed names, and the IDs of images that have no names left.

    `ids` holds the image ID for each name in `untagged`, in the same order.
    """

    untagged: tuple[str, ...]
    deleted: tuple[str, ...]
    reclaimed_bytes: int = 0
    ids: tuple[str, ...] = ()


class ImageCatalog:
    """Manages the image records of one containerd namespace."""

    def __init__(self, client: ContainerdConnection, local: LocalImages, platform: Platform) -> None:
        self.holds = InUseImageTracker()
        self._client = client
        self._local = local
        self._platform = platform

    async def list(self) -> tuple[ImageEntry, ...]:
        """Return all images, the newest first."""
        users = containers_by_image(await self._client.containers.list())
        groups = group_by_digest(await self._client.images.list())
        found = [await self._build_entry(group, users) async for group in iterate_cooperatively(groups)]
        return tuple(sorted(_merge_by_id(found), key=lambda row: (-row.created_at_s, row.names)))

    async def find(self, text: str) -> ImageEntry:
        """Look up an image by name, digest or ID prefix.

        Raises:
            SwarmError: NOT_FOUND; INVALID_ARGUMENT if the prefix is ambiguous.
        """
        rows = await self.list()
        if (row := _find_by_name(rows, text)) is not None:
            return row
        if id_match := IMAGE_ID.fullmatch(text):
            prefix = id_match[1]
            matches = [row for row in rows if any(digest[7:].startswith(prefix) for digest in _digests(row))]
            if len(matches) > 1:
                raise invalid(f"{len(matches)} images have IDs that start with {prefix}; use a longer prefix")
            if matches:
                return matches[0]
        raise not_found(f"there is no image {text} on this node: see `swarmpy image ls`, or pull it")

    async def resolve_name(self, text: str) -> str:
        """Resolve an image ID or ID prefix to one of the image's names. Return any other text unchanged."""
        if not IMAGE_ID.fullmatch(text):
            return text
        try:
            row = await self.find(text)
        except SwarmError as error:
            if error.code is Code.NOT_FOUND:
                return text
            raise
        return text if _find_by_name((row,), text) is not None else row.names[0]

    async def tag(self, source: str, target: str) -> tuple[str, str]:
        """Tag an image, moving the tag if another image has it. Return the full name and the image ID.

        Raises:
            SwarmError: NOT_FOUND; INVALID_ARGUMENT if the new name contains a digest.
        """
        async with self.holds.lock:
            row = await self.find(source)
            name = parse_new_name(target)
            known = _short_name(source)
            known = known if known in row.names else (row.tags or row.names)[0]
            record = await self._client.images.get(str(parse_reference(known)))
            await self._client.images.put(ImageRecord(str(name), record.target))
            if row.for_service:
                # Also add a user-owned image record that is named by digest. The image then stays exempt from garbage
                # collection, even if a service's pull later moves the new tag to another image.
                exact = parse_reference(known).with_digest(record.target.digest)
                await self._client.images.put(ImageRecord(str(exact), record.target))
        return str(name), row.id

    async def remove(self, text: str, *, force: bool = False) -> ImageRemovalResult:
        """Remove one name of an image, or all its names if given an ID. Removing the last name deletes the image.

        Args:
            force: remove names even if containers use the image (its data is kept while they do), or if the ID has
                several tags.

        Raises:
            SwarmError: NOT_FOUND; FAILED_PRECONDITION if containers use it.
        """
        row = await self.find(text)
        named = _find_by_name((row,), text) is not None
        names = (_short_name(text),) if named else row.names
        remaining = tuple(name for name in row.names if name not in names)
        if named and not [name for name in remaining if "@" not in name] and "@" not in names[0]:
            names, remaining = row.names, ()  # removing the last tag also removes the digest references
        if not named and len(row.tags) > 1 and not force:
            raise precondition(
                f"image {text} has the names {', '.join(row.tags)}: remove it by each name, or use --force"
            )
        if not remaining and row.used_by and not force:
            raise precondition(
                f"image {text} is used by {_format_containers(row.used_by)}: remove those containers first"
            )
        return await self._delete([(row, names, not remaining)])

    async def prune(self, prune_filter: PruneFilter, *, every: bool = False) -> ImageRemovalResult:
        """Remove the untagged images that no container uses or, with `every`, all images that no container uses.

        With `every`, an image that is in use also loses the tags from which no container was created. It always keeps
        at least one tag.
        """
        referenced = {_short_name(container.image) for container in await self._client.containers.list()}
        chosen = []
        for row in await self.list():
            if not (every or not row.tags) or not prune_filter.takes(_labels(row), row.created_at_s):
                continue
            if not row.used_by:
                chosen.append((row, row.names, True))
            else:
                kept = referenced.intersection(row.tags) or row.tags[:1]
                chosen.append((row, tuple(tag for tag in row.tags if tag not in kept), False))
        return await self._delete(chosen)

    async def names(self) -> tuple[str, ...]:
        """Return the short names of all images. Unlike `list`, this reads no manifests."""
        return tuple(_short_name(record.name) for record in await self._client.images.list())

    async def collectable(self) -> tuple[ImageEntry, ...]:
        """Return the images that garbage collection may remove: those pulled only for services, and now unused here."""
        rows = await self.list()
        held = self.holds.held_keys()
        return tuple(
            row for row in rows if row.for_service and not row.used_by and held.isdisjoint((row.id, *row.names))
        )

    async def collect(self, row: ImageEntry) -> bool:
        """Remove an image if it is unchanged and garbage collection may still remove it.

        Return whether the image was removed.
        """
        async with self.holds.lock:
            if row not in await self.collectable():
                return False
            await self._delete_names(row.names)
        return True

    async def _delete(self, chosen: Sequence[tuple[ImageEntry, tuple[str, ...], bool]]) -> ImageRemovalResult:
        names = [name for _, found, _ in chosen for name in found]
        ids = tuple(row.id for row, found, _ in chosen for _ in found)
        before_bytes = await self._stored_bytes() if names else 0
        await self._delete_names(names)
        freed = max(0, before_bytes - await self._stored_bytes()) if names else 0
        return ImageRemovalResult(
            tuple(names), tuple(row.id for row, _, is_deleted in chosen if is_deleted), freed, ids
        )

    async def _delete_names(self, names: Sequence[str]) -> None:
        for position, name in enumerate(names, 1):
            try:
                # Run containerd's garbage collection only once, with the last deletion.
                await self._client.images.delete(str(parse_reference(name)), sync=position == len(names))
            except SwarmError as error:
                if error.code is not Code.NOT_FOUND:
                    raise

    async def _stored_bytes(self) -> int:
        return sum(info.size_bytes for info in await self._client.content.list())

    async def _build_entry(self, group: Sequence[ImageRecord], users: Mapping[str, tuple[str, ...]]) -> ImageEntry:
        target = to_registry_descriptor(group[0].target)
        names = tuple(sorted(_short_name(record.name) for record in group))
        problem, image = "", None
        try:
            documents = await self._local.documents_for_any_platform(target, self._platform, names[0])
            image = documents.to_image(group[0].name) if documents else None
            problem = "" if documents else "part of its content is missing: pull it again"
        except SwarmError as error:
            problem = error.message
        keys = {record.name for record in group} | ({image.manifest_digest} if image else set())
        used_by = tuple(sorted({user for key in keys for user in users.get(key, ())}))
        for_service = all(SERVICE_LABEL in record.labels for record in group)
        return ImageEntry(
            target.digest, names, max(r.updated_at_s for r in group), image, problem, used_by, for_service
        )


def group_by_digest(records: Iterable[ImageRecord]) -> list[list[ImageRecord]]:
    """Group image records by target digest. Groups are sorted by digest, and their records by name."""
    groups: dict[str, list[ImageRecord]] = {}
    for record in sorted(records, key=lambda record: record.name):
        groups.setdefault(record.target.digest, []).append(record)
    return [groups[digest] for digest in sorted(groups)]


def _merge_by_id(rows: Iterable[ImageEntry]) -> list[ImageEntry]:
    """Merge rows with the same image ID, such as one for an index and one for a manifest in that index."""
    groups: dict[str, list[ImageEntry]] = {}
    for row in sorted(rows, key=lambda row: (not row.tags, row.digest)):
        groups.setdefault(row.id, []).append(row)
    return [
        replace(
            group[0],
            names=tuple(sorted(name for row in group for name in row.names)),
            created_at_s=max(row.created_at_s for row in group),
            used_by=tuple(sorted({user for row in group for user in row.used_by})),
            for_service=all(row.for_service for row in group),
        )
        for group in groups.values()
    ]


def containers_by_image(containers: Iterable[Container]) -> dict[str, tuple[str, ...]]:
    """Return container ids by image: keyed by manifest digest, or by image name if the container lacks that label."""
    found: dict[str, tuple[str, ...]] = {}
    for container in containers:
        key = container.labels.get(IMAGE_LABEL) or container.image
        found[key] = (*found.get(key, ()), container.id)
    return found


def parse_new_name(text: str) -> Reference:
    """Parse and validate a user-chosen image name.

    Raises:
        SwarmError: INVALID_ARGUMENT if it is malformed or contains a digest.
    """
    name = parse_reference(text)
    if name.digest:
        raise invalid(f"{text} contains a digest; a new name must have the form NAME:TAG")
    if name.familiar().startswith("sha256:"):
        raise invalid(f"{text} could be mistaken for a digest; choose another name")
    return name


def _find_by_name(rows: Iterable[ImageEntry], text: str) -> ImageEntry | None:
    name = _short_name(text)
    return next((row for row in rows if name in row.names), None)


def _short_name(text: str) -> str:
    """Return the short form of an image name. Invalid input is returned unchanged and matches no image."""
    try:
        found: Reference = parse_reference(text)
    except SwarmError:
        return text
    return found.canonical().familiar()


def _digests(row: ImageEntry) -> tuple[str, ...]:
    image = row.image
    return (row.digest, *((image.config_digest, image.manifest_digest) if image else ()))


def _labels(row: ImageEntry) -> Mapping[str, str]:
    return row.image.config.labels if row.image is not None else {}


def _format_containers(users: Sequence[str]) -> str:
    shown = ", ".join(users[:3])
    rest = f" and {len(users) - 3} more" if len(users) > 3 else ""
    return f"container{'s' if len(users) > 1 else ''} {shown}{rest}"
