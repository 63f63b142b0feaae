"""The `swarmpy service` command group."""

from __future__ import annotations

from typing import Final

import click

from swarmpy.cli.lazy import LazyCommandEntry, LazyGroup

COMMANDS: Final = {
    "create": LazyCommandEntry("swarmpy.cli.service.create:create", "Create a service"),
    "explain": LazyCommandEntry("swarmpy.cli.service.explain:explain", "Say why tasks go where they go, or wait"),
    "inspect": LazyCommandEntry("swarmpy.cli.service.inspect:inspect", "Show services in detail"),
    "logs": LazyCommandEntry("swarmpy.cli.service.logs:logs", "Show the output of a service or a task"),
    "ls": LazyCommandEntry("swarmpy.cli.service.ls:ls", "List services"),
    "ps": LazyCommandEntry("swarmpy.cli.service.ps:ps", "List the tasks of services"),
    "rebalance": LazyCommandEntry(
        "swarmpy.cli.service.rebalance:rebalance", "Spread tasks anew over the nodes that are there"
    ),
    "release": LazyCommandEntry(
        "swarmpy.cli.service.release:release", "Let waiting tasks start without their volume's data"
    ),
    "rm": LazyCommandEntry("swarmpy.cli.service.change:rm", "Remove services"),
    "rollback": LazyCommandEntry("swarmpy.cli.service.change:rollback", "Put a service's previous spec back"),
    "scale": LazyCommandEntry("swarmpy.cli.service.change:scale", "Set the number of replicas of services"),
    "update": LazyCommandEntry("swarmpy.cli.service.update:update", "Change a service"),
}


EPILOG: Final = """\b
Examples:
  swarmpy service create --name web --replicas 2 -p 8080:80 nginx
  swarmpy service ps web                     where its tasks run, or why they do not
  swarmpy service update --image nginx:1.27 web
  swarmpy service rollback web
"""


@click.group(cls=LazyGroup, entries=COMMANDS, epilog=EPILOG)
def service() -> None:
    """Manage services: containers, or plain processes, that the swarm keeps running."""
