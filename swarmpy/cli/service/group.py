"""The `swarmpy service` command group."""

from __future__ import annotations

from typing import Final

import click

from swarmpy.cli.lazy import LazyCommandEntry, LazyGroup

DATA_SECTION: Final = "Commands that accept a risk to data"
COMMANDS: Final = {
    "abort": LazyCommandEntry("swarmpy.cli.service.control:abort", "Cancel an update and return to the stable version"),
    "cp": LazyCommandEntry("swarmpy.cli.service.exec:cp", "Copy files to or from a task on any node"),
    "create": LazyCommandEntry("swarmpy.cli.service.create:create", "Create a service"),
    "diff": LazyCommandEntry("swarmpy.cli.service.history:diff", "Show what changed between two versions of a service"),
    "exec": LazyCommandEntry("swarmpy.cli.service.exec:exec_", "Execute a command in a task on any node"),
    "explain": LazyCommandEntry(
        "swarmpy.cli.service.explain:explain", "Explain where tasks are scheduled, or why they are pending"
    ),
    "history": LazyCommandEntry("swarmpy.cli.service.history:history", "List the last ten versions of a service"),
    "inspect": LazyCommandEntry("swarmpy.cli.service.inspect:inspect", "Show services in detail"),
    "logs": LazyCommandEntry(
        "swarmpy.cli.service.logs:logs", "Fetch the logs of a service or task, even a removed one"
    ),
    "ls": LazyCommandEntry("swarmpy.cli.service.ls:ls", "List services"),
    "pause": LazyCommandEntry("swarmpy.cli.service.control:pause", "Pause the update of services"),
    "port-forward": LazyCommandEntry(
        "swarmpy.cli.service.port_forward:port_forward", "Forward local ports to the tasks of a service"
    ),
    "promote": LazyCommandEntry("swarmpy.cli.service.control:promote", "Approve canaries and update the other tasks"),
    "ps": LazyCommandEntry("swarmpy.cli.service.ps:ps", "List the tasks of services"),
    "purge-logs": LazyCommandEntry(
        "swarmpy.cli.service.logs:purge_logs", "Delete the logs of a service or task on all nodes"
    ),
    "rebalance": LazyCommandEntry(
        "swarmpy.cli.service.rebalance:rebalance", "Redistribute tasks evenly across the available nodes"
    ),
    "restart": LazyCommandEntry("swarmpy.cli.service.manage:restart", "Replace all tasks of a service"),
    "resume": LazyCommandEntry("swarmpy.cli.service.control:resume", "Continue a paused update"),
    "rm": LazyCommandEntry("swarmpy.cli.service.manage:rm", "Remove services"),
    "rollback": LazyCommandEntry("swarmpy.cli.service.manage:rollback", "Revert a service to an earlier spec"),
    "run": LazyCommandEntry("swarmpy.cli.service.run:run", "Run a one-off command with a service's image and data"),
    "scale": LazyCommandEntry("swarmpy.cli.service.manage:scale", "Set the number of replicas of services"),
    "stats": LazyCommandEntry("swarmpy.cli.service.stats:stats", "Show the resource usage and traffic of services"),
    "update": LazyCommandEntry("swarmpy.cli.service.update:update", "Update a service"),
    "abandon-data": LazyCommandEntry(
        "swarmpy.cli.service.data_overrides:abandon_data",
        "Let pending tasks start on another node, without their volume's data",
        DATA_SECTION,
    ),
    "acknowledge": LazyCommandEntry(
        "swarmpy.cli.service.data_overrides:acknowledge",
        "End the issue about data that is left behind or half initialized",
        DATA_SECTION,
    ),
    "proceed": LazyCommandEntry(
        "swarmpy.cli.service.data_overrides:proceed",
        "Let an update or a drain continue although a member is missing",
        DATA_SECTION,
    ),
}


EPILOG: Final = """\b
Examples:
  swarmpy service create --name web --replicas 2 -p 8080:80 nginx
  swarmpy service ps web                     show where its tasks run, or why they do not
  swarmpy service exec -it web -- sh
  swarmpy service update --image nginx:1.27 web
  swarmpy service rollback web
"""


@click.group(cls=LazyGroup, entries=COMMANDS, synonyms={"release": "abandon-data"}, epilog=EPILOG)
def service() -> None:
    """Manage services: containers or host processes that the swarm keeps running."""
