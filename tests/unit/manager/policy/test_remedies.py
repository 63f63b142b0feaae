"""Every remedy is a command that the CLI accepts, and names its node without ambiguity."""

import inspect
import itertools

import click
import pytest
from msgspec.structs import replace

from swarmpy.cli.main import cli
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import NODES
from swarmpy.model.alerts.issues import Remedy
from swarmpy.model.cluster.node import Node, NodeSpec
from swarmpy.model.networking.endpoints import PublishMode, ServicePort
from swarmpy.model.storage.backup import BackupStatus, BackupWork
from swarmpy.model.storage.backup_target import BackupTarget
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.rollout_status import RolloutAction
from tests.support.pages import ROOT
from tests.support.store import put, running_store

NODE = Node(id="n1", spec=NodeSpec(name="node1"))
SAMPLES = {
    "Node": [NODE],
    "Iterable[Node]": [[NODE]],
    "str": ["db"],
    "bool": [False, True],
    "Iterable[str]": [["data"], ["data", "wal"]],
    "RolloutAction": [RolloutAction.PROMOTE, RolloutAction.RESUME, RolloutAction.ABORT],
    "BackupStatus": [
        BackupStatus(id="data", volume="data", service="db"),
        BackupStatus(id="swarm/main", target="main"),
    ],
    "BackupWork": list(BackupWork),
    "BackupTarget": [BackupTarget(id="t", name="main", url="/backups")],
    "ServicePort": [ServicePort(5432, 5432), ServicePort(6379, mode=PublishMode.HOST)],
    "VolumeTransfer": [VolumeTransfer(volumes=("data",))],
}
"""The arguments to try, by the annotation of a parameter."""


def all_remedies(view):
    for value in vars(remedies).values():
        if isinstance(value, Remedy):
            yield value
        elif inspect.isfunction(value) and value.__annotations__.get("return") == "Remedy":
            parameters = inspect.signature(value).parameters
            choices = [(SAMPLES | {"StoreView": [view]})[one.annotation] for one in parameters.values()]
            yield from (value(**dict(zip(parameters, one, strict=True))) for one in itertools.product(*choices))


def parse(arguments):
    """Raise a usage error unless the CLI has this command, and the command accepts its arguments."""
    command, context, rest = cli, click.Context(cli), list(arguments)
    while isinstance(command, click.Group):
        _, command, rest = command.resolve_command(context, rest)
    command.make_context("swarmpy", rest)


async def test_every_remedy_parses():
    async with running_store() as store:
        await put(store, NODES, NODE)
        found = list(all_remedies(store.view()))
    assert len(found) > 20
    for remedy in found:
        parse(remedy.command)


@pytest.mark.parametrize("arguments", [("node", "rebot"), ("node", "reboot", "--abort"), ("volume", "cancel")])
def test_a_wrong_command_does_not_parse(arguments):
    with pytest.raises(click.UsageError):
        parse(arguments)


def test_no_other_module_builds_remedies():
    builders = [path.name for path in (ROOT / "manager").rglob("*.py") if "Remedy(" in path.read_text()]
    assert builders == ["remedies.py"]


@pytest.mark.parametrize(
    ("names", "ref"), [(["a b"], "'a b'"), (["twin", "twin"], "n0"), (["self"], "n0"), (["--force"], "n0")]
)
async def test_a_node_is_named_by_its_id_if_the_command_would_misread_its_name(names, ref):
    nodes = [replace(NODE, id=f"n{number}", spec=NodeSpec(name=name)) for number, name in enumerate(names)]
    async with running_store() as store:
        for node in nodes:
            await put(store, NODES, node)
        assert remedies.activate_node(store.view(), nodes[0]).quoted.endswith(f" active {ref}`")
