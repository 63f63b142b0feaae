"""`swarmpy swarm adopt`: import the networks, configs and services of a Docker Swarm."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

import click
import msgspec

from swarmpy.cli.output.formats import json_option, show_json
from swarmpy.cli.session import Session
from swarmpy.model.states import Defaults
from swarmpy.util.addresses import PUBLIC_CLIENT_ADDRESS

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.adopt_swarm.plan import ExistingObjects, SwarmMigrationPlan

DEFAULT_DOCKER_HOST: Final = "unix:///var/run/docker.sock"
EPILOG: Final = """\b
The Docker Swarm is not modified. Run this again after each manual step that it lists; existing objects are kept.
"""


_COPY_VOLUME_COMMAND: Final = (
    'cp -a "$(docker volume inspect -f {{.Mountpoint}} NAME)/." "$(swarmpy volume inspect -f {{.Mountpoint}} NAME)"'
)


@click.command(epilog=EPILOG)
@click.option(
    "-H",
    "--host",
    default=DEFAULT_DOCKER_HOST,
    metavar="ADDRESS",
    help=f"Address of a Docker Swarm manager (default: {DEFAULT_DOCKER_HOST}).",
)
@click.option("--dry-run", is_flag=True, help="Only show what would be created.")
@json_option
@click.option(
    "--with-volumes", is_flag=True, help="Include services with named volumes, once their data has been copied."
)
@click.pass_obj
def adopt(session: Session, host: str, dry_run: bool, as_json: bool, with_volumes: bool) -> None:
    """Import the networks, configs and services of a Docker Swarm into this swarm."""
    from swarmpy.deploy.adopt_swarm.docker_engine import read_swarm
    from swarmpy.deploy.adopt_swarm.plan import plan_adoption

    progress = session.with_streams(session.err, session.err) if as_json else session

    async def work(client: Client) -> SwarmMigrationPlan:
        existing = await _fetch_existing(client)
        adoption = plan_adoption(await read_swarm(host), existing, with_volumes=with_volumes)
        if not dry_run:
            if adoption.services and not existing.services:
                await _keep_docker_defaults(progress, client)
            await _apply_plan(progress, client, adoption)
        return adoption

    adoption = session.run(work)
    if as_json:
        show_json(session, _document(adoption))
        return
    if dry_run:
        for line in _describe_plan(adoption):
            session.echo(f"+ {line}")
    for paragraph in _manual_steps(adoption):
        session.echo(f"\n{paragraph}")


async def _fetch_existing(client: Client) -> ExistingObjects:
    from swarmpy.deploy.adopt_swarm.plan import ExistingObjects

    return ExistingObjects(
        networks={network.name for network in await client.networks.list()},
        configs={config.name for config in await client.configs.list()},
        secrets={secret.name for secret in await client.secrets.list()},
        services={service.service.name for service in await client.services.list()},
        nodes={node.name: node.spec.labels for node in await client.nodes.list()},
    )


async def _keep_docker_defaults(session: Session, client: Client) -> None:
    """Switch the swarm to Docker's defaults, because the stack files of the imported services were written for them.

    The defaults decide only an omitted update order, failure action and restart policy.
    """
    cluster = (await client.cluster.get()).cluster
    if (spec := msgspec.structs.replace(cluster.spec, defaults=Defaults.DOCKER)) == cluster.spec:
        return
    await client.cluster.update(cluster, spec)
    session.echo(
        "Keeping Docker's defaults for an omitted update order, failure action and restart policy; to change them, "
        "run `swarmpy swarm update --defaults safe`"
    )


async def _apply_plan(session: Session, client: Client, adoption: SwarmMigrationPlan) -> None:
    for network in adoption.networks:
        session.echo(f"Creating network {network.name}")
        await client.networks.create(network)
    for config in adoption.configs:
        session.echo(f"Creating config {config.name}")
        await client.configs.create(config)
    for name, labels in adoption.labels.items():
        session.echo(f"Labelling node {name}")
        node = await client.nodes.get(name)
        spec = msgspec.structs.replace(node.spec, labels={**node.spec.labels, **labels})
        await client.nodes.update(node, spec)
    for service in adoption.services:
        session.echo(f"Creating service {service.name}")
        for warning in (await client.services.create(service)).warnings:
            session.warn(f"Warning: {service.name}: {warning}")


def _document(adoption: SwarmMigrationPlan) -> dict[str, object]:
    return {
        "Networks": [network.name for network in adoption.networks],
        "Configs": [config.name for config in adoption.configs],
        "Services": [service.name for service in adoption.services],
        "NodeLabels": adoption.labels,
        "Skipped": adoption.left,
        "MissingSecrets": adoption.secrets,
        "VolumesToCopy": adoption.volumes,
        "PostponedServices": adoption.waiting,
        "AbsentNodes": adoption.absent_nodes,
        "HeldPorts": adoption.held,
    }


def _describe_plan(adoption: SwarmMigrationPlan) -> Iterator[str]:
    yield from (f"network {network.name}" for network in adoption.networks)
    yield from (f"config {config.name}" for config in adoption.configs)
    for name, labels in adoption.labels.items():
        yield f"labels of node {name}: {', '.join(f'{key}={value}' for key, value in sorted(labels.items()))}"
    yield from (f"service {service.name}" for service in adoption.services)


def _manual_steps(adoption: SwarmMigrationPlan) -> Iterator[str]:
    """Yield instructions for the migration steps that the user must do by hand."""
    if adoption.left:
        yield _format_list("Skipped:", adoption.left)
    if adoption.secrets:
        commands = (f"swarmpy secret create {name} FILE" for name in adoption.secrets)
        yield _format_list("Secrets cannot be read from Docker. Create them, then run adopt again:", commands)
    if adoption.volumes:
        commands = (
            f"swarmpy volume create {name}; {_COPY_VOLUME_COMMAND.replace('NAME', name)}" for name in adoption.volumes
        )
        yield _format_list("Volume data is still in Docker. Copy it on the nodes that have it:", commands)
    if adoption.waiting:
        extra_flag = " --with-volumes" if adoption.volumes else ""
        yield _format_list(
            f"Postponed services; after the steps above, run: swarmpy swarm adopt{extra_flag}", adoption.waiting
        )
    if adoption.absent_nodes:
        yield _format_list(
            "Labelled nodes that have not joined yet; run adopt again after they join:", adoption.absent_nodes
        )
    if adoption.held:
        ports = ", ".join(map(str, adoption.held))
        yield f"Docker's services hold these ports until they are removed or scaled to 0: {ports}"
        yield f"Public clients of ingress ports can appear to tasks as {PUBLIC_CLIENT_ADDRESS}, and not as a node."


def _format_list(head: str, lines: Iterable[str]) -> str:
    return "\n".join((head, *(f"  {line}" for line in lines)))
