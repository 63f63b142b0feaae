"""The Adoptions gRPC service.

It records which Compose projects were taken over as stacks. Before a stack's first deploy, it also asks the nodes which
containers already use the stack's data.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec
from msgspec.structs import replace

from swarmpy.api.v1 import adoptions_pb2 as pb
from swarmpy.api.v1 import adoptions_pb2_grpc
from swarmpy.client.adoptions import pack
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.manager.access.admission import may_bind
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.api.resolve import find_node
from swarmpy.manager.deploys.adoptions import attempt_of, set_phase
from swarmpy.manager.node_calls.client import open_node_client
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import ADOPTIONS, NODES, SERVICE_VERSIONS, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes import transitions
from swarmpy.manager.volumes.location import claims_by
from swarmpy.model.access.users import Role
from swarmpy.model.cluster.node import Capability
from swarmpy.model.deploys.adoption import (
    TRANSFER_ID,
    Adoption,
    AttemptPhase,
    DockerObject,
    NodeSurvey,
    Survey,
    SurveyQuery,
)
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.storage.host_paths import MAX_PATHS
from swarmpy.model.storage.volume_copy import VolumeCopy

# ruff: noqa: N802  # the methods have the names that the proto gives them

_NODES_AT_ONCE: Final = 32
T = TypeVar("T")


async def survey_through_tunnel(state_dir: Path, node_id: str, query: SurveyQuery) -> NodeSurvey:
    async with open_node_client(state_dir, node_id) as node:
        return await node.adoptions.survey(query)


class AdoptionsServicer(adoptions_pb2_grpc.AdoptionsServicer):
    """Serves the managers' side of `stack deploy --adopt`, which takes over a running Compose project.

    Args:
        view: returns a view with the rows of all stacks. The handlers show a deployer only its own stack's record, and
            only the paths and volumes that it could mount anyway.
        survey: queries a node, given its id.
        reported_copy: takes a node's id, a volume's name and a transfer's id; see `VolumeClaimRecorder`.
    """

    def __init__(
        self,
        store: ApiStore,
        view: Callable[[], StoreView],
        survey: Callable[[str, SurveyQuery], Awaitable[NodeSurvey]],
        reported_copy: Callable[[str, str, str], VolumeCopy | None],
    ) -> None:
        self._store, self._view, self._survey, self._reported_copy = store, view, survey, reported_copy
        self._slots = asyncio.Semaphore(_NODES_AT_ONCE)

    async def GetAdoption(self, request: pb.GetAdoptionRequest, context: Any) -> pb.AdoptionMessage:
        _require_deployer(request.stack)
        return pack(self._view().get(ADOPTIONS, request.stack))

    async def SetAdoption(self, request: pb.SetAdoptionRequest, context: Any) -> pb.AdoptionMessage:
        adoption = _decode(request.adoption, Adoption)

        def change(tx: Transaction) -> None:
            stored = tx.get(ADOPTIONS, adoption.id)
            if (stored.version if stored else 0) != adoption.version:
                message = f"the adoption of stack {adoption.id} was given up, or another command runs it: try again"
                raise SwarmError(Code.OUT_OF_SEQUENCE, message)
            if stored is not None and stored.copied_at:
                transitions.give_up_volumes(tx, stored.volumes)
            if not request.remove:
                (tx.update if stored else tx.create)(ADOPTIONS, _with_stopped_containers(tx, adoption, stored))
                if adoption.copied_at:
                    transitions.take_over(tx, adoption, find_node(tx, adoption.node_id), self._copies(adoption))
            elif stored is not None:
                tx.delete(ADOPTIONS, adoption.id)
            set_phase(tx, adoption.id, AttemptPhase.ENDED if request.remove else AttemptPhase.STARTED)

        await self._store.update(change, request_id=checked_request_id(request))
        return pack(self._view().get(ADOPTIONS, adoption.id))

    def _copies(self, adoption: Adoption) -> dict[str, VolumeCopy]:
        """Return the node's report on each adopted volume.

        Wait for these reports before recording that the volumes hold the stack's data. Otherwise a report from before
        the adoption would invalidate those records.

        Raises:
            SwarmError: UNAVAILABLE, which clients retry, until the node has reported all of them.
        """
        copies = {}
        for name in adoption.volumes:
            if (copy := self._reported_copy(adoption.node_id, name, TRANSFER_ID)) is None:
                raise SwarmError(Code.UNAVAILABLE, f"the node has not reported volume {name}: see `swarmpy node ls`")
            copies[name] = copy
        return copies

    async def SurveyNodes(self, request: pb.AdoptionMessage, context: Any) -> pb.AdoptionMessage:
        query, view = _decode(request.data, SurveyQuery), self._view()
        _require_deployer(query.stack)
        name_count = sum(1 + len(candidates) for candidates in query.volumes.values())
        if len(query.paths) + len(query.projects) + name_count > 5 * MAX_PATHS:
            raise invalid(
                "the stack has too many new mounts for one deploy: deploy a few services at a time, by naming them"
            )
        query = query if current_caller().is_admin else _confined(view, query)
        claimed = (name for name in query.volumes if any(claim.has_data for claim in claims_by(view, "volume", name)))
        survey = Survey(nodes={}, failed={}, claimed=frozenset(claimed))

        async def survey_node(node_id: str) -> None:
            try:
                async with self._slots:
                    survey.nodes[node_id] = _for_caller(view, query, await self._survey(node_id, query))
            except SwarmError as error:
                survey.failed[node_id] = error.message

        async with asyncio.TaskGroup() as group:
            for node in view.all(NODES):
                runs_containers = Capability.CONTAINER in node.description.capabilities
                if node.is_ready and runs_containers and not node.description.is_outdated:
                    group.create_task(survey_node(node.id))
        return pack(survey)


def _with_stopped_containers(view: StoreView, adoption: Adoption, stored: Adoption | None) -> Adoption:
    """Return an adoption that remembers how the containers ran before an unfinished attempt stopped them.

    If the earlier attempt copied no data, the client restores this itself. Otherwise the manager must, because the
    client cannot tell whether that attempt has finished.
    """
    if stored is None or not stored.copied_at or attempt_of(view, adoption.id).phase is AttemptPhase.ENDED:
        return adoption
    before = {container.id: container for container in stored.containers if container.was_running}
    return replace(adoption, containers=tuple(before.get(container.id, container) for container in adoption.containers))


def _decode(data: bytes, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except msgspec.DecodeError as error:
        raise invalid(f"the request is malformed: {error}") from error


def _require_deployer(stack: str) -> None:
    if not (caller := current_caller()).may(Role.DEPLOYER, stack):
        raise caller.denied(f"deploy stack {stack}", Role.DEPLOYER, stack)


def _confined(view: StoreView, query: SurveyQuery) -> SurveyQuery:
    """Return a deployer's query without the projects, paths and volumes outside its stack."""
    paths = tuple(path for path in query.paths if may_bind(view, current_caller(), query.stack, path))
    volumes: dict[str, tuple[str, ...]] = {
        name: (name,) for name in query.volumes if name.startswith(f"{query.stack}_")
    }
    return SurveyQuery(query.stack, (query.stack.lower(),), paths, volumes)


def _for_caller(view: StoreView, query: SurveyQuery, survey: NodeSurvey) -> NodeSurvey:
    """Return a node's report on the containers that use a stack's data, reduced to what the caller may see.

    The stack's own tasks are omitted, since the managers already control when those tasks start and stop. Only admins
    get the names of containers and projects outside the stack.
    """
    is_admin = current_caller().is_admin

    def named(writer: DockerObject) -> DockerObject | None:
        task = view.get(TASKS, writer.name)
        version = view.get(SERVICE_VERSIONS, task.service_version_id) if task else None
        if version is not None and version.labels.get(STACK_LABEL) == query.stack:
            return None
        if not is_admin and writer.project not in query.projects:
            return DockerObject("outside the stack")
        return writer if version is None else DockerObject(f"of service {version.name}")

    writers = {path: tuple(filter(None, map(named, containers))) for path, containers in survey.writers.items()}
    projects = {name: summary for name, summary in survey.projects.items() if is_admin or name in query.projects}
    return replace(survey, writers=writers, projects=projects, busy=survey.busy.intersection(projects))
