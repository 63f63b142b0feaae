"""The adoption of a Compose project: what nodes observe of Docker, and what the swarm stores."""

import enum
import shlex
from typing import Final

from swarmpy.model.base import Model
from swarmpy.model.workload.service import RegistryAuth

TRANSFER_ID: Final = "compose"
"""Volumes that are copied from Docker are labeled with this value as the id of their data transfer."""
MAX_VOLUMES: Final = 50
MAX_REPLICA_VOLUMES: Final = 100
"""The maximum number of volume claims of an adoption, which are stored in one transaction."""
SERVER_GUIDE: Final = '"Moving a whole server" in the manual'
"""The name by which messages refer to docs/guide/whole-server.md."""
GIVEN_UP_MESSAGE: Final = "the adoption made no progress for minutes, so the managers have given it up: run it again"


class SurveyQuery(Model, frozen=True):
    """A query to the nodes for existing Docker data in the paths and volumes that a deploy will use for the first time.

    Attributes:
        projects: the names that the stack may have had under Compose.
        paths: the host directories and files that the stack would write to.
        volumes: the names that each of the stack's volumes may have in Docker.
    """

    stack: str
    projects: tuple[str, ...] = ()
    paths: tuple[str, ...] = ()
    volumes: dict[str, tuple[str, ...]] = {}


class DockerObject(Model, frozen=True):
    """A Docker container or volume: its name (or its id if it has no name), and its Compose project if known."""

    name: str
    project: str = ""


class ProjectSummary(Model, frozen=True):
    """A Compose project on a node. `anonymous` maps each service to the paths of its non-empty anonymous volumes."""

    is_running: bool = False
    anonymous: dict[str, tuple[str, ...]] = {}


class NodeSurvey(Model, frozen=True):
    """One node's response to a `SurveyQuery`.

    Attributes:
        writers: maps each path to the containers that write to it.
        docker_volumes: maps a stack's volume to the corresponding Docker volume, if that volume has files.
        volumes, copies: the queried volumes that swarmpy has on the node. `copies` lists those copied from Docker.
        has_docker: Docker has responded, so `projects` is complete.
        busy: the projects that the node is inspecting, taking over or handing back.
    """

    writers: dict[str, tuple[DockerObject, ...]] = {}
    docker_volumes: dict[str, DockerObject] = {}
    projects: dict[str, ProjectSummary] = {}
    volumes: frozenset[str] = frozenset()
    copies: frozenset[str] = frozenset()
    has_docker: bool = False
    busy: frozenset[str] = frozenset()


class Survey(Model, frozen=True):
    """The result of asking all nodes for existing Docker data: their responses and errors, by node id.

    Nodes that are down, or too old to support the query, are omitted. `claimed` lists the volumes known to hold the
    data of replicas.
    """

    nodes: dict[str, NodeSurvey] = {}
    failed: dict[str, str] = {}
    claimed: frozenset[str] = frozenset()

    @property
    def in_use(self) -> frozenset[str]:
        """The volumes that exist in the swarm, except for still unused copies of Docker's data."""
        return self.claimed.union(*(node.volumes for node in self.nodes.values()))

    def runs(self, adoption: "Adoption") -> bool:
        """Return whether the Compose project runs on the adoption's node.

        Same-named projects on other nodes do not count.
        """
        projects = self.nodes.get(adoption.node_id, NodeSurvey()).projects
        return projects.get(adoption.project, ProjectSummary()).is_running

    @property
    def present(self) -> frozenset[str]:
        return self.in_use.union(*(node.copies for node in self.nodes.values()))


class ProjectQuery(Model, frozen=True):
    """A request to describe a Compose project.

    The listed volumes, images and paths are described too, even if none of the project's containers uses them.
    """

    project: str
    volumes: tuple[str, ...] = ()
    images: tuple[str, ...] = ()
    paths: tuple[str, ...] = ()


class ComposeMount(Model, frozen=True):
    """A container's mount of the node's path `source`. `volume` is empty for a bind mount."""

    target: str
    source: str
    volume: str = ""
    read_only: bool = False


class ComposeContainer(Model, frozen=True):
    """A Docker container.

    `image` is the image name that it was created with. `own_data` lists the container's databases that are stored
    outside any mount.
    """

    id: str
    name: str
    service: str = ""
    number: int = 1
    is_one_off: bool = False
    is_running: bool = False
    started_at: float = 0.0
    restart: str = "no"
    max_restarts: int = 0
    hostname: str = ""
    image: str = ""
    image_id: str = ""
    env: tuple[str, ...] = ()
    mounts: tuple[ComposeMount, ...] = ()
    own_data: tuple[str, ...] = ()


class DockerVolume(Model, frozen=True):
    """A Docker volume. `is_plain` means that it has no plugin and no mount options, so its data is at `path`.

    `device` is the host directory that the volume's options bind-mount, if any.
    """

    path: str
    project: str = ""
    is_anonymous: bool = False
    is_plain: bool = True
    device: str = ""


class DockerImage(Model, frozen=True):
    """A Docker image, with the digests under which registries have served it.

    `id` is empty if Docker has deleted the image's record, although a container still runs it.
    """

    id: str
    digests: tuple[str, ...] = ()


class PathContents(Model, frozen=True):
    """The files of a bind mount, by relative path, without logs and caches. A single file has the empty path.

    Attributes:
        fingerprints: the numbers by which files are compared with the client's; None if there are too many files.
            In a directory, a file's fingerprint is its size, and a subdirectory with too many files is listed as
            `NAME/` with -1. A single mounted file's fingerprint is its CRC-32, since a service may rewrite the file
            with the same length.
    """

    is_file: bool = False
    databases: tuple[str, ...] = ()
    fingerprints: dict[str, int] | None = None


class NetworkMember(Model, frozen=True):
    """A container on Docker's networks. `project` is empty if Compose did not create it.

    Attributes:
        networks: the names of the networks on which the container reaches other containers.
        addresses: the container's IP addresses on those networks, and the networks' gateway addresses.
        ports: the node's ports that it publishes.
        directory, files: its project's directory and Compose files on the node.
        is_on_host: the container is a reverse proxy on the host's network. It reaches the containers on `networks`
            without joining those networks.
    """

    name: str
    project: str = ""
    image: str = ""
    networks: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()
    directory: str = ""
    files: tuple[str, ...] = ()
    is_on_host: bool = False


class DockerNetwork(Model, frozen=True):
    """A network of Docker. `project` is empty if Compose did not create it."""

    project: str = ""
    is_internal: bool = False


class ComposeProject(Model, frozen=True):
    """The response to a `ProjectQuery`.

    Attributes:
        images: the images, keyed by id and also by the names in the query.
        paths: the contents of the sources of writable bind mounts, and of any bind mounts inside those sources.
        other_writers: maps a path to a container outside the project that mounts the path for writing.
        members: the project's containers, and all others that are running; None if they are unknown.
        networks: Docker's node-local networks, by name. LAN (macvlan) networks are omitted, since their containers can
            still reach each other after an adoption.
    """

    name: str
    containers: tuple[ComposeContainer, ...] = ()
    volumes: dict[str, DockerVolume] = {}
    images: dict[str, DockerImage] = {}
    paths: dict[str, PathContents] = {}
    other_writers: dict[str, str] = {}
    members: tuple[NetworkMember, ...] | None = None
    networks: dict[str, DockerNetwork] = {}


class OldContainer(Model, frozen=True):
    """A Docker container as it was before swarmpy took over its Compose project.

    A higher `rank` means more dependencies; such containers stop first.
    """

    id: str
    name: str
    rank: int = 0
    was_running: bool = False
    restart: str = "no"
    max_restarts: int = 0
    stop_timeout_s: int = 10


class AdoptedPath(Model, frozen=True):
    """A host path that Docker mounted, and whose data is now in `volume`, or at `subpath` inside that volume.

    `node_path` is the host path: a bind mount's source or a volume's `device`. `key` is the path relative to the stack
    file, if it is inside the project. If `is_copied` is false, the path is inside another directory that is copied.
    """

    key: str
    node_path: str
    volume: str
    subpath: str = ""
    is_copied: bool = False


class AdoptedImage(Model, frozen=True):
    """The image of an adopted service: `named` is the name in the Compose file, and `image` is what actually ran.

    `tag_digest` is the digest of the `named` tag during the adoption, if a registry knew it. `database` summarizes the
    image's database settings; see `engines.database_base`.
    """

    named: str
    image: str
    tag_digest: str = ""
    database: str = ""


class AdoptedReplica(Model, frozen=True):
    """A replica that writes to volumes that were copied from Docker. `service` is its service's name in the swarm."""

    service: str
    slot: int
    volumes: tuple[str, ...]
    hostname: str = ""
    image: str = ""


class Adoption(Model, frozen=True):
    """The stored record of how a stack took over a Compose project from Docker. The record outlives the stack.

    The API writes it on behalf of the client that performs the adoption.

    Attributes:
        id: the stack's name.
        images: each service's image, by the service's name in the Compose file.
        copied_at: when the node had copied all data, by its own clock. Until then it is 0, and no task may use the
            copies. From then on the copies may have the newest data, and are never overwritten.
    """

    id: str
    project: str
    node_id: str
    version: int = 0
    containers: tuple[OldContainer, ...] = ()
    volumes: tuple[str, ...] = ()
    paths: tuple[AdoptedPath, ...] = ()
    images: dict[str, AdoptedImage] = {}
    replicas: tuple[AdoptedReplica, ...] = ()
    copied_at: float = 0.0

    @property
    def start_command(self) -> str:
        """The command that starts the old project again on its node."""
        containers = sorted(self.containers, key=lambda container: container.rank)
        names = [container.name for container in containers if container.was_running]
        return shlex.join(["docker", "start", *names]) if names else "docker compose up -d"


class AttemptPhase(enum.IntEnum):
    """What the leader does if the client disappears while it is taking over a Compose project from Docker."""

    ENDED = 0  # nothing: the Compose project or the stack has run since the attempt
    STARTED = 1  # the leader starts the Compose project again
    KEPT = 2  # the leader only reports the problem, since the copied volumes may have the newest data
    RETURNING = 3  # the leader is starting the Compose project, and the copied volumes are abandoned


class AdoptionAttempt(Model, frozen=True):
    """The managers' record of the latest attempt to adopt the stack `id`.

    It is stored separately from `Adoption`, because changing that record would make the adopting client's next write
    fail.

    Attributes:
        problem: why the application may be down. It is reported as the cause of a cluster issue.
        given_up_at: the store revision at which the leader last abandoned an attempt. Deploys that started before that
            revision are refused.
    """

    id: str
    version: int = 0
    phase: AttemptPhase = AttemptPhase.ENDED
    problem: str = ""
    given_up_at: int = 0


class DataCopy(Model, frozen=True):
    """A volume to create as a copy of `source`: a path on the node or, with `container_id`, in that container."""

    volume: str
    source: str
    labels: dict[str, str] = {}
    container_id: str = ""


class Takeover(Model, frozen=True):
    adoption: Adoption
    copies: tuple[DataCopy, ...] = ()


class TakeoverProgress(Model, frozen=True):
    """A progress message of an adoption, naming the step that has started. Only the last message has `copied_at`."""

    step: str = ""
    copied_at: float = 0.0


class ImagePull(Model, frozen=True):
    reference: str
    stack: str
    auth: RegistryAuth | None = None
