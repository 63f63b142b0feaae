"""A service as stored: its spec, what was allocated to it, and how its update stands."""

from swarmpy.model.base import Model
from swarmpy.model.endpoints import ServicePort
from swarmpy.model.job import Run, Timetable
from swarmpy.model.network import NetworkAddress
from swarmpy.model.spec import STACK_LABEL, EndpointSpec, ServiceSpec, TaskSpec
from swarmpy.model.states import UpdateState


class Endpoint(Model, frozen=True):
    """What the allocator gave: the VIP's index (0: none yet), the ports with their published numbers, and a virtual
    address on each of the service's networks.
    """

    vip_index: int = 0
    ports: tuple[ServicePort, ...] = ()
    vips: tuple[NetworkAddress, ...] = ()


class UpdateStatus(Model, frozen=True):
    """How the last rolling update stands; times are wall seconds, 0 before they are known.

    `completed_at` is when it was seen through. It may be under way still then, for tasks alone that have no node.
    """

    state: UpdateState = UpdateState.NONE
    started_at: float = 0.0
    completed_at: float = 0.0
    message: str = ""

    @property
    def ended_at(self) -> float:
        """When nothing was left to do."""
        return 0.0 if self.state in (UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED) else self.completed_at


class Move(Model, frozen=True):
    """A task that is to go to another node, with its slot and the node that has room for its successor."""

    task_id: str
    slot: int
    node_id: str


class DataLeftBehind(Model, frozen=True):
    """A task that started on another node than the one with its slot's data. Nodes are given by name.

    `source` is a volume's name or a bind mount's path.
    """

    task_id: str
    slot: int
    source: str
    old_node: str
    new_node: str


class Service(Model, frozen=True):
    """Writers: the specs and `spec_version` the API, and the orchestrator where it rolls an update back; `endpoint` the
    allocator; `update_status` the orchestrator, and the API where it starts anew: empty for an update, ROLLBACK_STARTED
    for a rollback; `moves` (what is still to go to other nodes, and the update status with it) the API and the leader's
    `rebalancer`, and the orchestrator where that is over; `data_left_behind` (the latest case, which becomes an event)
    the dispatcher.

    `version` is the store revision of the last change, `spec_revision` that of the last change of the spec: an
    update built on anything at or after it is in sequence. `spec_version` counts task templates from 1.
    `allocated_for` is the EndpointSpec that `endpoint` answers: the allocator sees by it what is left to do. `runs` are
    those of a job that are remembered, in order: see `swarmpy.model.job`. Slots that gave up before
    `retry_revision`, which the API writes, start again: see `swarmpy.model.retries`.
    """

    id: str
    spec: ServiceSpec
    version: int = 0
    spec_version: int = 1
    previous_spec: ServiceSpec | None = None
    created_at: float = 0.0
    updated_at: float = 0.0
    endpoint: Endpoint = Endpoint()
    allocated_for: EndpointSpec | None = None
    allocation_problem: str = ""
    update_status: UpdateStatus = UpdateStatus()
    spec_revision: int = 0
    runs: tuple[Run, ...] = ()
    timetable: Timetable = Timetable()
    moves: tuple[Move, ...] = ()
    data_left_behind: DataLeftBehind | None = None
    retry_revision: int = 0

    @property
    def iteration(self) -> int:
        """The number of a job's last run; 0 if there is none."""
        return self.runs[-1].iteration if self.runs else 0

    def run(self, iteration: int) -> Run | None:
        """Return the job's run of that number, if it is remembered."""
        return next((run for run in self.runs if run.iteration == iteration), None)

    @property
    def name(self) -> str:
        return self.spec.name

    @property
    def stack(self) -> str:
        """The stack that the service belongs to, or an empty string."""
        return self.spec.labels.get(STACK_LABEL, "")


class RegistryAuth(Model, frozen=True):
    """Who a user is to a registry, `host[:port]`: a name and a password, an identity token, or a bearer token.

    Secrets are not printed.
    """

    registry: str
    username: str = ""
    password: str = ""
    identity_token: str = ""
    registry_token: str = ""

    def __repr__(self) -> str:
        return f"RegistryAuth(registry={self.registry!r}, username={self.username!r})"

    def __rich_repr__(self) -> list[tuple[str, str]]:
        return [("registry", self.registry), ("username", self.username)]


class ServiceVersion(Model, frozen=True):
    """One immutable task template of a service: what a task with this `(service_id, spec_version)` runs.

    Kept while the service exists or a task refers to it. Sent once to each worker that needs it. `pull_auth` is what
    the image is pulled with; it may be renewed, and no user is ever answered with it. `labels` follow the service's
    while this is its current version.
    """

    id: str
    service_id: str
    number: int
    name: str
    task: TaskSpec
    labels: dict[str, str] = {}
    ports: tuple[ServicePort, ...] = ()
    version: int = 0
    created_at: float = 0.0
    pull_auth: RegistryAuth | None = None


def version_id(service_id: str, number: int) -> str:
    """Return the id of a service's version: `<service id>.<number>`."""
    return f"{service_id}.{number}"
