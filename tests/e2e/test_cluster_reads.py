"""Reading cluster state through a worker's Docker socket, if the managers allow it."""

from __future__ import annotations

import asyncio
import os
from contextlib import ExitStack, closing
from typing import Any

import pytest

from scripts.bench.dockers import DockerApi, DockerError
from scripts.cluster import Cluster
from swarmpy.daemon.node_file import NAME
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceSpec, TaskSpec
from swarmpy.model.states import Runtime

pytestmark = [pytest.mark.e2e, pytest.mark.needs("root")]


async def test_worker_serves_cluster_reads() -> None:
    cluster = Cluster(environ={**os.environ, "SWARMPY_CONTAINERD": "off"})
    closed = ExitStack()
    try:
        for _ in range(2):
            node = cluster.new_node()
            node.state_dir.mkdir(mode=0o700, exist_ok=True)
            (node.state_dir / NAME).write_text("[docker]\ncluster-reads = true\n")
            node.start()
        await cluster.form()
        container = ContainerSpec(command=("sleep", "1000"), env=("PASSWORD=x",), labels={"a": "b"})
        task = TaskSpec(runtime=Runtime.PROCESS, container=container)
        await cluster.client.services.create(ServiceSpec(name="web", labels={"traefik.enable": "true"}, task=task))
        api = closed.enter_context(closing(DockerApi(cluster[1].state_dir / "run" / "docker.sock")))

        async def ask(path: str) -> Any:
            return await api.call("GET", path)

        [service] = await ask("/services")
        assert service["Spec"]["Labels"] == {"traefik.enable": "true"}
        assert service["Spec"]["TaskTemplate"]["ContainerSpec"]["Env"] == ["PASSWORD="]
        assert [task["ServiceID"] for task in await ask("/tasks")] == [service["ID"]]
        assert len(await ask("/nodes")) == 2
        assert "bridge" in [network["Name"] for network in await ask("/networks")]
        assert (await ask("/info"))["Swarm"]["ControlAvailable"] is False
        with pytest.raises(DockerError, match="not a swarm manager"):
            await api.call("DELETE", "/services/web")
    finally:
        closed.close()
        await cluster.close()
        try:
            await asyncio.to_thread(cluster.stop)
        finally:
            await asyncio.to_thread(cluster.discard)
