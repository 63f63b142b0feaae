"""Warnings about limits that the node ignores."""

from __future__ import annotations

from types import SimpleNamespace

from swarmpy.cli.container.limit_warnings import warn_of_ignored_limits
from swarmpy.model.reports.results import NodeInfo
from swarmpy.model.spec.container import ContainerConfig, HostConfig
from swarmpy.model.spec.service_spec import TaskSpec


async def test_only_requested_limits_that_the_node_lacks_cause_a_warning() -> None:
    async def info() -> NodeInfo:
        return NodeInfo(unsupported_limits=("blkio_weight", "swappiness"))

    warnings: list[str] = []
    session, client = SimpleNamespace(warn_once=warnings.append), SimpleNamespace(node=SimpleNamespace(info=info))
    config = ContainerConfig(task=TaskSpec(), fitting=HostConfig(cpus="0", blkio_weight=300))
    await warn_of_ignored_limits(session, client, config)
    assert [warning.partition(" or ")[0] for warning in warnings] == [
        "WARNING: Your kernel does not support Block I/O weight"
    ]
