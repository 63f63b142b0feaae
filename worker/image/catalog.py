"""The node's images for people: listed, inspected, named, removed, and what nobody uses reclaimed."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Final

from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.model.labels import Pruning
from swarmpy.registry.platforms import Platform
from swarmpy.registry.reference import Reference, parse_reference
from swarmpy.worker.containerd.client import Containerd
from swarmpy.worker.containerd.types import Container, ImageRecord
from swarmpy.worker.image.holds import ImageHolds
from swarmpy.worker.image.local import LocalImages
from swarmpy.worker.image.types import IMAGE_LABEL, SERVICE_LABEL, Image, as_registry
from swarmpy.worker.loop_turns import spread

IMAGE_ID: Final = re.compile("(?:sha256:)?([0-9a-f]{4,64})")  # or its beginning


@dataclass(frozen=True, slots=True)
class Listed:
    """An image with all its names, the familiar ones sorted. `created_at_s` is when this node got it, wall seconds.

    `image` is None where it is damaged or incomplete: `problem` then says what is wrong. `for_service` is set if all
    its names come from pulls for services.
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
class Removed:
    """What a removal did: names that are gone, and IDs of images that nothing names any more.

    `ids` are those of the images that had the names, in their order.
    """

    untagged: tuple[str, ...]
    deleted: tuple[str, ...]
    reclaimed_bytes: int = 0
    ids: tuple[str, ...] = ()


class Catalog:
    """Looks after the image records of one namespace."""

    def __init__(self, client: Containerd, local: LocalImages, platform: Platform) -> None:
        self.holds = ImageHolds()
        self._client = client
        self._local = local
        self._platform = platform

    async def list(self) -> tuple[Listed, ...]:
        """Return all images, the newest first."""
        users = users_of(await self._client.containers.list())
        groups = by_digest(await self._client.images.list())
        found = [await self._listed(group, users) async for group in spread(groups)]
        return tuple(sorted(_by_id(found), key=lambda row: (-row.created_at_s, row.names)))

    async def find(self, text: str) -> Listed:
        """Return the image that a name, a digest, or the beginning of an image's ID stands for.

        Raises:
            SwarmError: NOT_FOUND; INVALID_ARGUMENT, several begin so.
        """
        rows = await self.list()
        if (row := _by_name(rows, text)) is not None:
            return row
        if written := IMAGE_ID.fullmatch(text):
            start = written[1]
            fits = [row for row in rows if any(digest[7:].startswith(start) for digest in _digests(row))]
            if len(fits) > 1:
                raise invalid(f"{len(fits)} images have IDs that begin with {start}: write more of it")
            if fits:
                return fits[0]
        raise not_found(f"there is no image {text} on this node: see `swarmpy image ls`, or pull it")

    async def name_of(self, text: str) -> str:
        """Return a name of the image that has this ID, or one that begins so; any other text as it is."""
        if not IMAGE_ID.fullmatch(text):
            return text
        try:
            row = await self.find(text)
        except SwarmError as error:
            if error.code is Code.NOT_FOUND:
                return text
            raise
        return text if _by_name((row,), text) is not None else row.names[0]

    async def tag(self, source: str, target: str) -> tuple[str, str]:
        """Give an image another name; return it in full, and the image's ID. A name that another image had moves.

        Raises:
            SwarmError: NOT_FOUND; INVALID_ARGUMENT, the name has a digest, which nobody can choose.
        """
        async with self.holds.lock:
            row = await self.find(source)
            name = new_name(target)
            known = _familiar(source)
            known = known if known in row.names else (row.tags or row.names)[0]
            record = await self._client.images.get(str(parse_reference(known)))
            await self._client.images.put(ImageRecord(str(name), record.target))
            if row.for_service:
                # The image is the user's from now on, also if a service's pull moves the new tag away from it.
                exact = parse_reference(known).at(record.target.digest)
                await self._client.images.put(ImageRecord(str(exact), record.target))
        return str(name), row.id

    async def remove(self, text: str, *, force: bool = False) -> Removed:
        """Remove one name of an image, and the image with its last name. By ID, all its names.

        Args:
            force: removes names though containers use the image (which is kept as long as they do), or though an ID
                has several names.
        Raises:
            SwarmError: NOT_FOUND; FAILED_PRECONDITION, containers use it.
        """
        row = await self.find(text)
        named = _by_name((row,), text) is not None
        names = (_familiar(text),) if named else row.names
        left = tuple(name for name in row.names if name not in names)
        if named and not [name for name in left if "@" not in name] and "@" not in names[0]:
            names, left = row.names, ()  # the digest's own name goes with the last tag
        if not named and len(row.tags) > 1 and not force:
            raise precondition(f"image {text} has the names {', '.join(row.tags)}: remove them, or use --force")
        if not left and row.used_by and not force:
            raise precondition(f"image {text} is used by {_some(row.used_by)}: remove those first")
        return await self._delete([(row, names, not left)])

    async def prune(self, asked: Pruning, *, every: bool = False) -> Removed:
        """Remove images that no container uses: those without a tag, or with `every` all of them.

        With `every`, an image in use also loses the tags that no container was created from, except its last one.
        """
        referenced = {_familiar(container.image) for container in await self._client.containers.list()}
        chosen = []
        for row in await self.list():
            if not (every or not row.tags) or not asked.takes(_labels(row), row.created_at_s):
                continue
            if not row.used_by:
                chosen.append((row, row.names, True))
            else:
                kept = referenced.intersection(row.tags) or row.tags[:1]
                chosen.append((row, tuple(tag for tag in row.tags if tag not in kept), False))
        return await self._delete(chosen)

    async def collectable(self) -> tuple[Listed, ...]:
        """Return the images that were pulled only for services and that nothing on this node uses."""
        rows = await self.list()
        held = self.holds.held()
        return tuple(
            row for row in rows if row.for_service and not row.used_by and held.isdisjoint((row.id, *row.names))
        )

    async def collect(self, row: Listed) -> bool:
        """Remove an image if it is still collectable and unchanged; return whether it was removed."""
        async with self.holds.lock:
            if row not in await self.collectable():
                return False
            await self._delete_names(row.names)
        return True

    async def _delete(self, chosen: Sequence[tuple[Listed, tuple[str, ...], bool]]) -> Removed:
        names = [name for _, found, _ in chosen for name in found]
        ids = tuple(row.id for row, found, _ in chosen for _ in found)
        before_bytes = await self._stored_bytes() if names else 0
        await self._delete_names(names)
        freed = max(0, before_bytes - await self._stored_bytes()) if names else 0
        return Removed(tuple(names), tuple(row.id for row, _, whole in chosen if whole), freed, ids)

    async def _delete_names(self, names: Sequence[str]) -> None:
        for place, name in enumerate(names, 1):
            try:
                # What nothing refers to any more is collected once, with the last of them.
                await self._client.images.delete(str(parse_reference(name)), sync=place == len(names))
            except SwarmError as error:
                if error.code is not Code.NOT_FOUND:
                    raise

    async def _stored_bytes(self) -> int:
        return sum(info.size_bytes for info in await self._client.content.list())

    async def _listed(self, group: Sequence[ImageRecord], users: Mapping[str, tuple[str, ...]]) -> Listed:
        target = as_registry(group[0].target)
        names = tuple(sorted(_familiar(record.name) for record in group))
        problem, image = "", None
        try:
            parts = await self._local.any_parts(target, self._platform, names[0])
            image = parts.image(group[0].name) if parts else None
            problem = "" if parts else "part of its content is missing: pull it again"
        except SwarmError as error:
            problem = error.message
        keys = {record.name for record in group} | ({image.manifest_digest} if image else set())
        used_by = tuple(sorted({user for key in keys for user in users.get(key, ())}))
        for_service = all(SERVICE_LABEL in record.labels for record in group)
        return Listed(target.digest, names, max(r.updated_at_s for r in group), image, problem, used_by, for_service)


def by_digest(records: Iterable[ImageRecord]) -> list[list[ImageRecord]]:
    """Return the records of each image, images and names in order."""
    groups: dict[str, list[ImageRecord]] = {}
    for record in sorted(records, key=lambda record: record.name):
        groups.setdefault(record.target.digest, []).append(record)
    return [groups[digest] for digest in sorted(groups)]


def _by_id(rows: Iterable[Listed]) -> list[Listed]:
    """Join what is one image under several digests: that of an index, and that of the manifest in it."""
    groups: dict[str, list[Listed]] = {}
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


def users_of(containers: Iterable[Container]) -> dict[str, tuple[str, ...]]:
    """Return the containers of each image: by its manifest's digest, or its record's name where that is not noted."""
    found: dict[str, tuple[str, ...]] = {}
    for container in containers:
        key = container.labels.get(IMAGE_LABEL) or container.image
        found[key] = (*found.get(key, ()), container.id)
    return found


def new_name(text: str) -> Reference:
    """Return a name that a user chooses for an image.

    Raises:
        SwarmError: INVALID_ARGUMENT, it is none, or has a digest, which nobody can choose.
    """
    name = parse_reference(text)
    if name.digest:
        raise invalid(f"{text} has a digest: a new name is NAME:TAG")
    if name.familiar().startswith("sha256:"):
        raise invalid(f"{text} could be taken for a digest: choose another name")
    return name


def _by_name(rows: Iterable[Listed], text: str) -> Listed | None:
    name = _familiar(text)
    return next((row for row in rows if name in row.names), None)


def _familiar(text: str) -> str:
    """Return a name in its short form; what is no name stays as it is, and is found nowhere."""
    try:
        found: Reference = parse_reference(text)
    except SwarmError:
        return text
    return found.decided().familiar()


def _digests(row: Listed) -> tuple[str, ...]:
    image = row.image
    return (row.digest, *((image.config_digest, image.manifest_digest) if image else ()))


def _labels(row: Listed) -> Mapping[str, str]:
    return row.image.config.labels if row.image is not None else {}


def _some(users: Sequence[str]) -> str:
    shown = ", ".join(users[:3])
    rest = f" and {len(users) - 3} more" if len(users) > 3 else ""
    return f"container{'s' if len(users) > 1 else ''} {shown}{rest}"
