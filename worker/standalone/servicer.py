"""The Containers gRPC service on node.sock: a thin adapter over `api`."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from typing import Any, cast

import msgspec
from msgspec.structs import replace

from swarmpy.api.v1 import containers_pb2 as pb
from swarmpy.api.v1 import containers_pb2_grpc
from swarmpy.errors import SwarmError, invalid
from swarmpy.model.spec.container import Container, ContainerConfig, HostConfig, RestartRule
from swarmpy.model.spec.service_spec import NetworkAttachment, Resources
from swarmpy.registry.credentials import Credentials
from swarmpy.registry.reference import parse_reference
from swarmpy.rpc.convert import from_proto, to_proto
from swarmpy.worker.concurrency.fairness import iterate_cooperatively
from swarmpy.worker.image.progress import run_with_progress
from swarmpy.worker.image.types import PullEvent
from swarmpy.worker.standalone import commit, file_transfer, operations
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.service_containers import wait_for_exit
from swarmpy.worker.standalone.stats import read_processes
from swarmpy.worker.standalone.streaming import serve_session, stream_logs, stream_stats

# ruff: noqa: N802  # the methods have the names that the proto gives them

_PULL_POLICIES = {pb.PULL_POLICY_MISSING: None, pb.PULL_POLICY_ALWAYS: True, pb.PULL_POLICY_NEVER: False}


class ContainersServicer(containers_pb2_grpc.ContainersServicer):
    """The Containers gRPC service. `memory_bytes` is the host's memory, reported for containers without a limit."""

    def __init__(self, api: ContainerApi, memory_bytes: int) -> None:
        self._container_api = api
        self._memory_bytes = memory_bytes

    async def _ready_api(self) -> ContainerApi:
        await self._container_api.manager.ready.wait()
        return self._container_api

    async def Create(self, request: pb.CreateContainerRequest, context: Any) -> None:  # type: ignore[override]  # a coroutine handler
        api = await self._ready_api()
        await context.send_initial_metadata(())  # send headers now: the first response may be slow

        async def send_progress(event: PullEvent) -> None:
            await context.write(pb.CreateContainerResponse(step=_pull_event_to_proto(event)))

        created = await run_with_progress(
            lambda watch: api.create(
                request.name,
                from_proto(request.config, ContainerConfig),
                pull=_PULL_POLICIES[request.pull],
                auth=_credentials_from_request(request),
                watch=watch,
            ),
            send_progress,
            api.clock,
        )
        await context.write(pb.CreateContainerResponse(container=_container_to_proto(created)))

    async def Start(self, request: pb.ContainerRequest, context: Any) -> pb.ContainerResponse:
        return _to_response(await (await self._ready_api()).start(request.ref))

    async def Stop(self, request: pb.StopContainerRequest, context: Any) -> pb.ContainerResponse:
        timeout_s = request.timeout_s if request.HasField("timeout_s") else None
        api = await self._ready_api()
        return _to_response(await operations.stop(api, request.ref, timeout_s=timeout_s, stop_signal=request.signal))

    async def Restart(self, request: pb.StopContainerRequest, context: Any) -> pb.ContainerResponse:
        timeout_s = request.timeout_s if request.HasField("timeout_s") else None
        api = await self._ready_api()
        return _to_response(await operations.restart(api, request.ref, timeout_s=timeout_s, stop_signal=request.signal))

    async def Kill(self, request: pb.KillContainerRequest, context: Any) -> pb.ContainerResponse:
        return _to_response(await operations.kill(await self._ready_api(), request.ref, request.signal))

    async def Pause(self, request: pb.ContainerRequest, context: Any) -> pb.ContainerResponse:
        return _to_response(await (await self._ready_api()).pause(request.ref))

    async def Unpause(self, request: pb.ContainerRequest, context: Any) -> pb.ContainerResponse:
        return _to_response(await (await self._ready_api()).unpause(request.ref))

    async def Rename(self, request: pb.RenameContainerRequest, context: Any) -> pb.ContainerResponse:
        return _to_response((await self._ready_api()).rename(request.ref, request.name))

    async def Update(self, request: pb.UpdateContainerRequest, context: Any) -> pb.ContainerResponse:
        def apply_update(config: ContainerConfig) -> ContainerConfig:
            task = config.task
            if request.HasField("restart"):
                config = replace(config, restart=from_proto(request.restart, RestartRule))
            if request.HasField("limits"):
                task = replace(task, limits=from_proto(request.limits, Resources))
            if request.HasField("reservations"):
                task = replace(task, reservations=from_proto(request.reservations, Resources))
            host_config = from_proto(request.fitting, HostConfig) if request.HasField("fitting") else config.host_config
            return replace(config, task=task, fitting=host_config, given=request.given or config.given)

        return _to_response(await operations.update(await self._ready_api(), request.ref, apply_update))

    async def Connect(self, request: pb.ConnectContainerRequest, context: Any) -> pb.ContainerResponse:
        attachment = NetworkAttachment(
            target=request.network,
            aliases=tuple(request.aliases),
            address=request.address,
            links=tuple(request.links),
            mac_address=request.mac_address,
        )
        return _to_response(await (await self._ready_api()).connect(request.ref, attachment))

    async def Disconnect(self, request: pb.ConnectContainerRequest, context: Any) -> pb.ContainerResponse:
        return _to_response(await (await self._ready_api()).disconnect(request.ref, request.network))

    async def Remove(self, request: pb.RemoveContainerRequest, context: Any) -> pb.RemoveContainerResponse:
        api = await self._ready_api()
        container_id, name = await operations.remove(api, request.ref, force=request.force, volumes=request.volumes)
        return pb.RemoveContainerResponse(id=container_id, name=name)

    async def List(self, request: pb.ListContainersRequest, context: Any) -> pb.ListContainersResponse:
        api = await self._ready_api()
        response = pb.ListContainersResponse()
        async for container in iterate_cooperatively(await api.list(every=request.all)):
            response.containers.append(
                api.list_cache.get_message(await _with_size(api, container) if request.sizes else container)
            )
        return response

    async def Get(self, request: pb.GetContainerRequest, context: Any) -> pb.ContainerResponse:
        api = await self._ready_api()
        found = api.get(request.ref)
        return _to_response(await _with_size(api, found) if request.size else found)

    async def Wait(self, request: pb.WaitContainerRequest, context: Any) -> pb.WaitContainerResponse:
        api = await self._ready_api()
        container_id = api.find(request.ref)
        removed = request.condition == pb.WAIT_CONDITION_REMOVED
        record = api.manager.records.get(container_id)
        if record is None:
            container = api.get(container_id)
            return pb.WaitContainerResponse(
                exit_code=await wait_for_exit(api.manager.event_feed.events, container, removed=removed)
            )
        run: int | None = record.run
        if removed:
            run = None
        elif request.condition == pb.WAIT_CONDITION_NEXT_EXIT and not record.is_live:
            run = record.run + 1
        code, error = await api.manager.wait_for_exit(record.id, run)
        return pb.WaitContainerResponse(exit_code=code, error=error)

    async def Top(self, request: pb.ContainerRequest, context: Any) -> pb.TopContainerResponse:
        api = await self._ready_api()
        container = api.get_running(request.ref)
        pids = await api.containers.client.tasks.pids(container.id)
        rows = await asyncio.to_thread(read_processes, pids, api.clock.now())
        api.manager.event_feed.publish_action(container, "top")
        return pb.TopContainerResponse(
            processes=[
                pb.ContainerProcess(
                    pid=row.pid,
                    parent_pid=row.parent_pid,
                    user=row.user,
                    started_at=row.started_at,
                    cpu_s=row.cpu_s,
                    command=row.command,
                )
                for row in rows
            ]
        )

    async def Stats(self, request: pb.ContainerStatsRequest, context: Any) -> AsyncGenerator[pb.ContainerStatsResponse]:
        await context.send_initial_metadata(())  # send headers now: the first response may be slow
        async for response in stream_stats(await self._ready_api(), request, self._memory_bytes):
            yield response

    async def Logs(self, request: pb.ContainerLogsRequest, context: Any) -> AsyncGenerator[pb.ContainerLogsResponse]:
        await context.send_initial_metadata(())  # send headers now: the first response may be slow
        async for response in stream_logs(await self._ready_api(), request):
            yield response

    async def Attach(  # type: ignore[override]  # a coroutine handler
        self, requests: AsyncIterator[pb.StreamRequest], context: Any
    ) -> None:
        await serve_session(await self._ready_api(), requests, context.write)

    async def CopyIn(self, requests: AsyncIterator[pb.CopyInRequest], context: Any) -> pb.CopyInResponse:
        api = await self._ready_api()
        first = await anext(requests, None)
        if first is None or not first.HasField("begin"):
            raise invalid("the first request must specify the copy destination")
        begin = first.begin

        async def pieces() -> AsyncIterator[bytes]:
            async for request in requests:
                yield request.data

        await file_transfer.copy_in(
            api, begin.ref, begin.path, pieces(), owners=begin.archive, replace=begin.replace, as_user=begin.as_user
        )
        api.manager.event_feed.publish_action(api.get(begin.ref), "extract-to-dir")
        return pb.CopyInResponse()

    async def CopyOut(self, request: pb.CopyOutRequest, context: Any) -> None:  # type: ignore[override]  # a coroutine handler
        api = await self._ready_api()
        found = await file_transfer.stat_file(api, request.ref, request.path, follow=request.follow_link)
        stat = pb.FileStat(
            name=found.name,
            size_bytes=found.size_bytes,
            mode=found.mode,
            directory=found.is_directory,
            link_target=found.link_target,
            modified_at=found.modified_at,
        )
        await context.write(pb.CopyOutResponse(stat=stat))

        async def send(chunk: bytes) -> None:
            await context.write(pb.CopyOutResponse(data=chunk))

        if not request.stat_only:
            api.manager.event_feed.publish_action(api.get(request.ref), "archive-path" if request.path else "export")
            await file_transfer.copy_out(api, request.ref, request.path, send, follow=request.follow_link)

    async def Events(self, request: pb.EventsRequest, context: Any) -> AsyncGenerator[pb.EventsResponse]:
        api = await self._ready_api()
        await context.send_initial_metadata(())  # send headers now: the first event may be far off
        async for event in api.manager.event_feed.events.follow(request.since, request.until):
            yield pb.EventsResponse(event=cast(pb.NodeEvent, to_proto(event)))

    async def Diff(self, request: pb.ContainerRequest, context: Any) -> pb.DiffContainerResponse:
        response = pb.DiffContainerResponse()
        async with aclosing(file_transfer.stream_changes(await self._ready_api(), request.ref)) as parts:
            async for part in parts:
                for kind, path in part:
                    response.changes.add(kind=kind, path=path)
        return response

    async def Commit(self, request: pb.CommitContainerRequest, context: Any) -> pb.CommitContainerResponse:
        api = await self._ready_api()
        image_id = await commit.commit(
            api,
            request.ref,
            request.name,
            author=request.author,
            message=request.message,
            changes=request.changes,
            freeze=not request.running,
        )
        name = parse_reference(request.name).familiar() if request.name else ""
        attributes = {"comment": request.message, "imageID": image_id, "imageRef": name}
        api.manager.event_feed.publish_action(api.get(request.ref), "commit", **attributes)
        if request.name:
            api.manager.event_feed.events.emit("image", "tag", image_id, name=name)
        return pb.CommitContainerResponse(image_id=image_id)


def _container_to_proto(container: Container) -> pb.Container:
    return cast(pb.Container, to_proto(container))


def _to_response(container: Container) -> pb.ContainerResponse:
    return pb.ContainerResponse(container=_container_to_proto(container))


async def _with_size(api: ContainerApi, container: Container) -> Container:
    try:
        return msgspec.structs.replace(container, written_bytes=await api.writable_layer_bytes(container.id))
    except SwarmError:
        return container  # it has just been removed


def _credentials_from_request(request: pb.CreateContainerRequest) -> Credentials | None:
    credentials = Credentials(request.username, request.password, request.identity_token)
    return credentials if credentials != Credentials() else None


def _pull_event_to_proto(event: PullEvent) -> pb.PullStep:
    return pb.PullStep(
        reference=event.reference,
        digest=event.digest,
        stage=event.stage.value,
        done_bytes=event.done_bytes,
        total_bytes=event.total_bytes,
    )
