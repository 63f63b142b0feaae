"""The Compose projects of this machine's Docker engine, through its API."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from datetime import datetime
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Any, Final
from urllib.parse import quote

from msgspec.structs import replace

from swarmpy.errors import precondition
from swarmpy.model.deploys import adoption as model
from swarmpy.model.storage.engines import is_database_path
from swarmpy.model.storage.mounts import normalize_path
from swarmpy.model.storage.unsaved_files import with_path
from swarmpy.model.storage.volume import ANONYMOUS, LOCAL
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.worker.adoption import host
from swarmpy.worker.machine.dockerd import container_name
from swarmpy.worker.volume.data_search import SearchRoot, find_data

if TYPE_CHECKING:
    from swarmpy.deploy.adopt_swarm.docker_engine import DockerEngine

_LABEL: Final = "com.docker.compose."
_PROJECT: Final = f"{_LABEL}project"
_SEARCH_TIMEOUT_S: Final = 300.0
_MAX_OWN_ENTRIES: Final = 200_000
_DELETED: Final = 2
_IDLE_STATES: Final = ("created", "exited", "dead")
_OPEN_DRIVERS: Final = ("host", "null", "macvlan", "ipvlan")
"""Network drivers that create no private network: a task can reach the same peers as a container on them."""


def _project_of(row: Any) -> str:
    return str((row.get("Labels") or {}).get(_PROJECT, ""))


def _container_project(row: Any) -> str:
    """Return the project for which Compose has created a container.

    A container of `docker run` inherits the project's label from an image that Compose has built, but not the labels
    `config-hash` and `oneoff`.
    """
    is_from_compose = not {f"{_LABEL}config-hash", f"{_LABEL}oneoff"}.isdisjoint(row.get("Labels") or ())
    return _project_of(row) if is_from_compose else ""


def _bound_directory(volume: Any) -> str:
    options = volume.get("Options") or {}
    is_bind = volume["Driver"] == LOCAL and not {"bind", "rbind"}.isdisjoint(options.get("o", "").split(","))
    return normalize_path(options["device"]) if is_bind and "device" in options else ""


def _mounts(row: Any) -> Iterable[model.ComposeMount]:
    for mount in row.get("Mounts") or ():
        if mount["Type"] in ("bind", "volume"):
            yield model.ComposeMount(
                normalize_path(mount["Destination"]), mount["Source"], mount.get("Name", ""), not mount["RW"]
            )


def _attachments(row: Any) -> dict[str, Any]:
    return (row.get("NetworkSettings") or {}).get("Networks") or {}


class DockerState:
    """A listing of Docker's containers and volumes."""

    def __init__(self, engine: DockerEngine, containers: Sequence[Any], volumes: Sequence[Any]) -> None:
        self._engine, self._containers = engine, containers
        self.volumes = {
            row["Name"]: model.DockerVolume(
                row["Mountpoint"],
                _project_of(row),
                is_anonymous=ANONYMOUS in (row.get("Labels") or {}) or bool(re.fullmatch("[0-9a-f]{64}", row["Name"])),
                is_plain=row["Driver"] == LOCAL and "device" not in (row.get("Options") or {}),
                device=_bound_directory(row),
            )
            for row in volumes
        }

    @classmethod
    async def read(cls, engine: DockerEngine) -> DockerState:
        return cls(engine, await engine.get("containers/json?all=1"), (await engine.get("volumes"))["Volumes"] or ())

    def container_ids(self, project: str) -> set[str]:
        return {row["Id"] for row in self._containers if _container_project(row) == project}

    def summarize(self) -> dict[str, model.ProjectSummary]:
        """Return all projects, including those of which only volumes are left. This blocks."""
        summaries = {volume.project: model.ProjectSummary() for volume in self.volumes.values() if volume.project}
        for row in filter(_container_project, self._containers):
            project = _project_of(row)
            before = summaries.get(project, model.ProjectSummary())
            paths = tuple(mount.target for mount in _mounts(row) if self._has_anonymous_data(mount))
            anonymous = {row["Labels"].get(f"{_LABEL}service", ""): paths} if paths else {}
            is_running = before.is_running or row["State"] not in _IDLE_STATES
            summaries[project] = model.ProjectSummary(is_running, before.anonymous | anonymous)
        return summaries

    def _has_anonymous_data(self, mount: model.ComposeMount) -> bool:
        volume = self.volumes.get(mount.volume)
        return volume is not None and volume.is_anonymous and host.has_files(Path(volume.path))

    async def writers(self, path: str) -> list[tuple[str, model.DockerObject]]:
        """Return the id and description of each container that has a writable mount of `path`, or of an entry in it.

        A stopped container counts only if its restart policy is `always`, since it would start again after a reboot.
        """
        writers = []
        for row in self._containers:
            sources = (self._directory(mount) for mount in _mounts(row) if not mount.read_only)
            if any(host.is_near(PurePosixPath(source), PurePosixPath(path)) for source in sources):
                details = await self._engine.find(f"containers/{row['Id']}/json")
                if details and (details["State"]["Running"] or _restart_policy(details) == "always"):
                    writers.append((row["Id"], model.DockerObject(container_name(row), _container_project(row))))
        return writers

    def _directory(self, mount: model.ComposeMount) -> str:
        volume = self.volumes.get(mount.volume)
        return (volume.device or volume.path) if volume else mount.source

    async def inspect(self, query: model.ProjectQuery) -> model.ComposeProject:
        if any("userns" in option for option in (await self._engine.get("info")).get("SecurityOptions") or ()):
            raise precondition(
                "cannot adopt the project because Docker on this node remaps user IDs (userns-remap): copy the "
                "project's volumes with `swarmpy volume import` instead"
            )
        containers = [await self._container(container_id) for container_id in sorted(self.container_ids(query.project))]
        mounts = [mount for container in containers for mount in container.mounts]
        names = {*query.volumes, *(mount.volume for mount in mounts)}
        volumes = {
            name: volume for name, volume in self.volumes.items() if name in names or volume.project == query.project
        }
        images = {}
        for reference in {*query.images, *(container.image_id for container in containers)}:
            if image := await self._engine.find(f"images/{quote(reference, safe='/:@')}/json"):
                images[reference] = model.DockerImage(image["Id"], tuple(image.get("RepoDigests") or ()))
        sources = {*query.paths, *(mount.source for mount in mounts if not mount.volume and not mount.read_only)}
        sources.update(volume.device for volume in volumes.values() if volume.device)
        inside = tuple(f"{path}/" for path in sources)
        sources.update(mount.source for mount in mounts if not mount.volume and mount.source.startswith(inside))
        contents = await run_in_dedicated_thread(
            lambda: {path: listing for path in sources if (listing := host.read_contents(path))}, _SEARCH_TIMEOUT_S
        )
        others: dict[str, str] = {}
        for path in (*contents, *(volume.path for volume in volumes.values())):
            for _, writer in await self.writers(path):
                if writer.project != query.project:
                    others[path] = writer.name
        networks = {
            row["Name"]: model.DockerNetwork(_project_of(row), bool(row.get("Internal")))
            for row in await self._engine.get("networks")
            if row["Driver"] not in _OPEN_DRIVERS
        }
        members = tuple(self.members(query.project))
        return model.ComposeProject(
            query.project, tuple(containers), volumes, images, contents, others, members, networks
        )

    def members(self, project: str) -> Iterator[model.NetworkMember]:
        """Yield a project's containers, and all others that are running, with their networks and addresses."""
        rows = [
            row for row in self._containers if row["State"] not in _IDLE_STATES or _container_project(row) == project
        ]
        by_mode = {f"container:{row['Id']}": row for row in rows}
        labeled = [row for row in rows if any(key.startswith("traefik.") for key in row.get("Labels") or ())]
        for row in rows:
            labels, mode = row.get("Labels") or {}, (row.get("HostConfig") or {}).get("NetworkMode", "")
            attachments = _attachments(by_mode.get(mode, row))
            is_on_host = mode == "host" and "traefik" in row["Image"]
            names = {name for site in labeled for name in _attachments(site)} if is_on_host else attachments
            addresses = (entry.get(key) for entry in attachments.values() for key in ("IPAddress", "Gateway"))
            files = labels.get(f"{_PROJECT}.config_files", "").split(",")
            yield model.NetworkMember(
                name=container_name(row),
                project=_container_project(row),
                image=row["Image"],
                networks=tuple(sorted(names)),
                addresses=tuple(filter(None, addresses)),
                ports=tuple(entry["PublicPort"] for entry in row.get("Ports") or () if entry.get("PublicPort")),
                directory=labels.get(f"{_PROJECT}.working_dir", ""),
                files=tuple(filter(None, files)),
                is_on_host=is_on_host,
            )

    async def _container(self, container_id: str) -> model.ComposeContainer:
        row = await self._engine.get(f"containers/{container_id}/json")
        config, labels = row["Config"], row["Config"]["Labels"]
        number = labels.get(f"{_LABEL}container-number", "")
        container = model.ComposeContainer(
            id=container_id,
            name=row["Name"].lstrip("/"),
            service=labels.get(f"{_LABEL}service", ""),
            number=int(number) if number.isdecimal() else 1,
            is_one_off=labels.get(f"{_LABEL}oneoff") == "True",
            is_running=row["State"]["Running"],
            started_at=datetime.fromisoformat(row["State"]["StartedAt"]).timestamp(),
            restart=_restart_policy(row),
            max_restarts=row["HostConfig"]["RestartPolicy"].get("MaximumRetryCount", 0),
            hostname="" if row["HostConfig"].get("NetworkMode") == "host" else config["Hostname"],
            image=config["Image"],
            image_id=row["Image"],
            env=tuple(config.get("Env") or ()),
            mounts=tuple(_mounts(row)),
        )
        summary: Collection[str] = ()
        for path in await self._own_databases(row):
            if not any(f"{path}/".startswith(f"{mount.target}/") for mount in container.mounts):
                summary = with_path(summary, path)
        return replace(container, own_data=tuple(summary))

    async def _own_databases(self, row: Any) -> list[str]:
        """Return the paths of the database files in a container's writable layer.

        If the storage driver does not reveal that layer, only the names of the changed files are examined.
        """
        if upper := ((row.get("GraphDriver") or {}).get("Data") or {}).get("UpperDir"):
            files = find_data([SearchRoot(Path(upper), "/", since_ns=0)], _MAX_OWN_ENTRIES)
            return await asyncio.to_thread(lambda: [file.path for file in files])
        changes = await self._engine.get(f"containers/{row['Id']}/changes", timeout_s=_SEARCH_TIMEOUT_S)
        paths = (change["Path"] for change in changes or () if change["Kind"] != _DELETED)
        return [path for path in paths if is_database_path(path)]


def _restart_policy(details: Any) -> str:
    return str(details["HostConfig"]["RestartPolicy"].get("Name") or "no")
