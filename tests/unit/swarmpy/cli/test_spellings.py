"""Commands and flags that have two spellings, and `--detach` of the commands that wait."""

import click
import pytest

from swarmpy.cli.main import cli
from swarmpy.model.cluster.node import DrainImpact
from swarmpy.model.states import Availability
from tests.unit.swarmpy.cli.test_interruption import returning


def parse(line):
    """Return the command that a line runs, and the values of its parameters."""
    command, words = cli, line.split()
    while isinstance(command, click.Group):
        _, command, words = command.resolve_command(click.Context(command), words)
    return command, command.make_context("swarmpy", words).params


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("service abandon-data db.1", "service release db.1"),
        ("volume restore data", "backup restore data"),
        ("backup ls --state", "backup ls --swarm"),
        ("backup target add --ca-file ca.pem a /b", "backup target add --ca-cert ca.pem a /b"),
        ("backup target update --no-ca-file a", "backup target update --no-ca-cert a"),
        ("swarm restore --ca-file ca.pem /b", "swarm restore --ca-cert ca.pem /b"),
        ("swarm update --acme-ca-file ca.pem", "swarm update --acme-ca ca.pem"),
        ("volume move --to n2 data", "volume move --yes --node n2 data"),
        ("volume restore --to n2 data", "volume restore --node n2 data"),
        ("volume import --to n2 data", "volume import --node n2 data"),
        ("node uninstall --yes host", "node uninstall --force host"),
    ],
)
def test_both_spellings_mean_the_same(first, second):
    assert parse(first) == parse(second)


@pytest.mark.parametrize("command", ["volume restore --lost", "swarm restore --volumes"])
def test_lost_volumes(manager, monkeypatch, command):
    monkeypatch.setattr("swarmpy.client.backups.Backups.lost_data", returning([]))
    assert manager(f"swarmpy {command} --at 2h --yes").out == "No replica has its data on a node that is down.\n"


def test_detached_drain(manager, cluster, monkeypatch):
    monkeypatch.setattr("swarmpy.client.transfers.Transfers.list", returning([]))
    monkeypatch.setattr("swarmpy.client.nodes.Nodes.drain_impact", returning(DrainImpact()))
    manager("swarmpy service create -d --no-resolve-image --name web nginx")  # the fake never moves its task
    outcome = manager("swarmpy node drain --detach n1")
    assert (outcome.status, outcome.out) == (0, "n1: draining\n")
    assert [node.spec.availability for node in cluster.nodes.values()] == [Availability.DRAIN]


def test_detached_renewal(manager, monkeypatch):
    hosts = []

    async def start_renewal(_, host):
        hosts.append(host)

    monkeypatch.setattr("swarmpy.client.routes.Routes.start_renewal", start_renewal)
    outcome = manager("swarmpy route renew --detach https://a.example")
    assert (outcome.status, outcome.out, hosts) == (0, "a.example: renewal requested\n", ["a.example"])
