"""Tests of what managers may do on a node through a tunnel."""

from __future__ import annotations

import pytest

from swarmpy.api.v1 import backups_pb2, node_pb2
from swarmpy.api.v1 import containers_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.worker.session.tunnels.policy import check_first_request, check_method

CONTAINERS = {"web.1": pb.Container(id="task-id", service_id="s1"), "admin": pb.Container(id="other-id")}
TASK_REQUESTS = {
    "Attach": lambda ref: pb.StreamRequest(exec=pb.ExecBegin(ref=ref, command=["sh"])),
    "CopyIn": lambda ref: pb.CopyInRequest(begin=pb.CopyInBegin(ref=ref, path="/")),
    "CopyOut": lambda ref: pb.CopyOutRequest(ref=ref, path="/"),
    "Diff": lambda ref: pb.ContainerRequest(ref=ref),
    "Logs": lambda ref: pb.ContainerLogsRequest(ref=ref),
    "Top": lambda ref: pb.ContainerRequest(ref=ref),
}


async def get_container(ref):
    return CONTAINERS[ref]


async def check(method, request):
    data = await check_first_request(f"/swarmpy.api.v1.Containers/{method}", request.SerializeToString(), get_container)
    return type(request).FromString(data)


def is_allowed(method):
    try:
        check_method(f"/{method.containing_service.full_name}/{method.name}")
    except SwarmError:
        return False
    return True


def test_managers_cannot_run_containers_or_change_membership():
    containers, node = pb.DESCRIPTOR.services_by_name["Containers"], node_pb2.DESCRIPTOR.services_by_name["LocalNode"]
    allowed = {method.name for method in containers.methods if is_allowed(method)}
    assert allowed == {"List", "Get", "Stats", "Events", "Remove", *TASK_REQUESTS}
    assert not any(map(is_allowed, node.methods))


def test_only_the_nodes_own_admin_fetches_the_state_of_a_swarm():
    methods = backups_pb2.DESCRIPTOR.services_by_name["NodeBackups"].methods
    assert [method.name for method in methods if not is_allowed(method)] == ["FetchState"]


@pytest.mark.parametrize("method", TASK_REQUESTS)
async def test_access_is_limited_to_tasks_and_pinned_to_their_id(method):
    request = TASK_REQUESTS[method]
    assert await check(method, request("web.1")) == request("task-id")
    with pytest.raises(SwarmError, match="admin, which is a standalone container") as raised:
        await check(method, request("admin"))
    assert raised.value.code is Code.PERMISSION_DENIED


async def test_pipes_are_never_lent():
    request = await check("Attach", pb.StreamRequest(exec=pb.ExecBegin(ref="web.1", lend_pipes=True)))
    assert not request.exec.lend_pipes


@pytest.mark.parametrize(
    ("method", "message"),
    [
        ("Attach", pb.StreamRequest(attach=pb.AttachBegin(ref="admin", start=True))),
        ("Remove", pb.RemoveContainerRequest(ref="admin", force=True)),
    ],
    ids=["start-by-attaching", "stop-by-removing"],
)
async def test_allowed_methods_cannot_start_or_stop_containers(method, message):
    with pytest.raises(SwarmError, match="managers may not"):
        await check(method, message)


async def test_malformed_request_is_refused():
    with pytest.raises(SwarmError, match="malformed"):
        await check_first_request("/swarmpy.api.v1.Containers/Attach", b"\xff", get_container)
