"""Services in states that take several steps to reach, such as a waiting update or an unfinished rebalance."""

from __future__ import annotations

import asyncio
import os
import signal
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from scripts.cluster import Cluster, Node, until
from scripts.sample_state.commands import CONTAINER, has_replicas, run_commands, until_listening, while_paused
from swarmpy.manager.stats.release_errors import INTERVAL_S
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.worker.machine.namespace import open_in
from tests.support.managers import wait_for_tasks

CREATE_REVIVED: Final = (
    "service create -q --process --name revived --constraint node.hostname==node2 --update-monitor 1s"
    " --restart-delay 1s --restart-max-attempts 5 -- /bin/sleep 100000"
)
CREATE_MEMBERS: Final = (
    f"service create -d --name members {CONTAINER} --constraint node.hostname==node2 --replicas 3"
    " --replicas-max-per-node 2 --mount source=member-{{.Task.Slot}},target=/data pause:1"
)
"""Creates a service whose third member cannot be scheduled, so that updates wait for that member."""
CREATE_STUCK: Final = (
    "service create -q --process --name stuck --replicas 4 --env NODE={{.Node.Hostname}} --update-monitor 1s"
    " --update-order start-first --ready-cmd '[ $NODE = node2 ]' -- /bin/sleep 1000"
)
"""Creates a service whose tasks become ready only on node2, so that a move to another node never ends."""
CREATE_AILING: Final = (
    "service create -q --process --name ailing --constraint node.hostname==node2 --update-monitor 1s"
    " --restart-condition none --health-cmd '[ ! -e {root}/sick ]' --health-interval 200ms -- /bin/sleep 1000"
)
CREATE_STRICT: Final = (
    "service create -d --process --name strict --constraint node.labels.zone==nowhere --kill-unhealthy"
    " --health-cmd true -- /bin/sleep 1000"
)
CREATE_WRITER: Final = f"service create -q --name writer {CONTAINER} --constraint node.hostname==node1 pause:1"
CREATE_GIVER: Final = (
    f"service create -d --process --name mall_old --label {STACK_LABEL}=mall --constraint node.labels.zone==nowhere"
    " --route mall.example:8000,tls=off -- /bin/sleep 1000"
)
WATCHED_PORT: Final = 8086
CREATE_WATCHED: Final = (
    f"service create -q --process --name watched --publish {WATCHED_PORT}:8000/http --constraint node.hostname==node1"
    " --update-monitor 1s -- /bin/sh -c 'exec busybox httpd -f -p $PORT'"
)


async def restart_without_manager(cluster: Cluster) -> None:
    """Kill a task while the manager is suspended, so that its node restarts the task in place."""
    node, worker = cluster.manager, cluster[1]
    await run_commands(node, [CREATE_REVIVED])
    ((task_id, pid),) = (await wait_for_tasks(cluster, "revived", 1)).items()
    node.freeze("manager")
    try:
        os.kill(pid, signal.SIGKILL)
        await until(lambda: "task_restarted_in_place" in worker.log(), what="node2 restarts the task")
    finally:
        node.thaw()

    async def is_stored() -> bool:
        task, _ = await node.client.tasks.get(task_id)
        return task.local_restarts is not None

    await until(is_stored, what="the restart is stored")


async def keep_unhealthy_task(node: Node) -> None:
    """Leave a task that keeps running although its check fails, and a service that has opted out of that."""

    async def is_kept() -> bool:
        return any(task.is_last_resort for task in await node.client.tasks.list())

    await run_commands(node, [CREATE_AILING, CREATE_STRICT])
    (node.state_dir.parent / "sick").touch()
    await until(is_kept, what="the unhealthy task is kept")


async def keep_files(cluster: Cluster) -> None:
    """Kill a task that has a file of its own in its container, so that the next task continues with that file."""
    await run_commands(cluster.manager, [CREATE_WRITER])
    ((task_id, pid),) = (await wait_for_tasks(cluster, "writer", 1)).items()
    await asyncio.to_thread(Path(f"/proc/{pid}/root/upload.jpg").write_text, "uploaded")
    os.kill(pid, signal.SIGKILL)

    async def is_continued() -> bool:
        return any(task.continues == task_id for task in await cluster.client.tasks.list())

    await until(is_continued, what="the next task gets the files")


async def rescue_database(cluster: Cluster) -> None:
    """Update a task that has a database in its container, so that its node saves the file in a rescued volume."""
    await run_commands(cluster.manager, [CREATE_WRITER.replace("writer", "forgetful")])
    (pid,) = (await wait_for_tasks(cluster, "forgetful", 1)).values()
    await asyncio.to_thread(Path(f"/proc/{pid}/root/notes.db").write_text, "rescued rows")
    await cluster.manager.cli("service", "update", "-q", "--env-add", "VERSION=2", "forgetful")

    async def is_rescued() -> bool:
        return any(volume.name.startswith("forgetful_rescued-") for volume in await cluster.client.volumes.list())

    await until(is_rescued, what="the database is rescued")


async def begin_handover(node: Node) -> None:
    """Move a route to a service that never becomes ready, so that the hand-over never ends."""
    await run_commands(node, [CREATE_GIVER])
    giver = (await node.client.services.get("mall_old")).service
    await node.client.services.create(replace(giver.spec, name="mall_new"), take_routes=True)


async def watch_release(node: Node) -> None:
    """Update a service that has had requests. The release stays watched, since it gets no requests itself."""

    def send() -> None:
        with closing(HTTPConnection(node.address, WATCHED_PORT, timeout=60)) as connection:
            connection.request("GET", "/")
            connection.getresponse().read()

    await run_commands(node, [CREATE_WATCHED])
    await until_listening(node, node.address, WATCHED_PORT)
    for _ in range(round(3 * INTERVAL_S)):  # no API shows when the warm-up and one full interval have been counted
        await asyncio.to_thread(open_in, node.location.netns, send)
        await asyncio.sleep(1)
    await node.cli("service", "update", "-q", "--env-add", "VERSION=2", "watched")


async def wait_for_member(node: Node) -> None:
    """Leave a service whose update waits for a member, after an earlier update that was told to proceed."""

    async def is_waiting() -> bool:
        return (await node.client.services.get("members")).service.member_wait is not None

    async def has_proceeded() -> bool:
        return not await is_waiting()

    await run_commands(node, [CREATE_MEMBERS])
    await until(lambda: has_replicas(node, {"members": "2/3"}), what="two members are running")
    await node.cli("service", "update", "-d", "--env-add", "VERSION=2", "members")
    await until(is_waiting, what="the update waits for a member")
    await node.cli("service", "proceed", "members")
    await until(has_proceeded, what="the update proceeds")
    await until(lambda: has_replicas(node, {"members": "2/3"}), what="two members are running again")
    await node.cli("service", "update", "-d", "--env-add", "VERSION=3", "members")
    await until(is_waiting, what="the next update waits")


async def begin_rebalance(node: Node) -> None:
    await run_commands(node, (*while_paused("node1", [CREATE_STUCK]), "service rebalance -d stuck"))


async def time_symptom(node: Node) -> None:
    """Leave a pending verdict with a symptom. It lasts only ten minutes, so call this near the end."""
    create = "service create -d --process --name unheard --publish 8085:8000 --constraint node.hostname==node2"
    await run_commands(node, [f"{create} -- /bin/sleep 1000"])

    async def is_timed() -> bool:
        verdict = (await node.client.services.get("unheard")).service.verdict
        return verdict is not None and bool(verdict.symptoms)

    await until(is_timed, what="the closed port is a symptom")
