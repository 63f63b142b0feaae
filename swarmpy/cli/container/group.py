"""The `swarmpy container` command group."""

from __future__ import annotations

from typing import Final

import click

from swarmpy.cli.lazy import LazyCommandEntry, LazyGroup

_PACKAGE: Final = "swarmpy.cli.container"
COMMANDS: Final = {
    "attach": LazyCommandEntry(f"{_PACKAGE}.exec_attach:attach", "Attach to a running container"),
    "commit": LazyCommandEntry(f"{_PACKAGE}.archive:commit", "Create an image from a container's changes"),
    "cp": LazyCommandEntry(f"{_PACKAGE}.copy:cp", "Copy files between a container and the local filesystem"),
    "create": LazyCommandEntry(f"{_PACKAGE}.run:create", "Create a container without starting it"),
    "diff": LazyCommandEntry(f"{_PACKAGE}.queries:diff", "Show changes to a container's filesystem"),
    "exec": LazyCommandEntry(f"{_PACKAGE}.exec_attach:exec_", "Execute a command in a running container"),
    "export": LazyCommandEntry(f"{_PACKAGE}.archive:export", "Export a container's filesystem as a tar archive"),
    "inspect": LazyCommandEntry(f"{_PACKAGE}.inspect:inspect", "Show containers in detail"),
    "kill": LazyCommandEntry(f"{_PACKAGE}.lifecycle:kill", "Send a signal to containers"),
    "logs": LazyCommandEntry(f"{_PACKAGE}.logs:logs", "Fetch the logs of a container"),
    "ls": LazyCommandEntry(f"{_PACKAGE}.ls:ls", "List containers"),
    "pause": LazyCommandEntry(f"{_PACKAGE}.lifecycle:pause", "Pause all processes in containers"),
    "port": LazyCommandEntry(f"{_PACKAGE}.queries:port", "List the port mappings of a container"),
    "prune": LazyCommandEntry(f"{_PACKAGE}.lifecycle:prune", "Remove all stopped containers"),
    "rename": LazyCommandEntry(f"{_PACKAGE}.lifecycle:rename", "Rename a container"),
    "restart": LazyCommandEntry(f"{_PACKAGE}.lifecycle:restart", "Restart containers"),
    "rm": LazyCommandEntry(f"{_PACKAGE}.lifecycle:rm", "Remove containers"),
    "run": LazyCommandEntry(f"{_PACKAGE}.run:run", "Create and run a new container from an image"),
    "start": LazyCommandEntry(f"{_PACKAGE}.lifecycle:start", "Start containers"),
    "stats": LazyCommandEntry(f"{_PACKAGE}.stats:stats", "Show the resource usage of containers"),
    "stop": LazyCommandEntry(f"{_PACKAGE}.lifecycle:stop", "Stop containers"),
    "top": LazyCommandEntry(f"{_PACKAGE}.queries:top", "Show the running processes of a container"),
    "unpause": LazyCommandEntry(f"{_PACKAGE}.lifecycle:unpause", "Unpause all processes in containers"),
    "update": LazyCommandEntry(
        f"{_PACKAGE}.lifecycle:update", "Update the restart policy or resource limits of containers"
    ),
    "wait": LazyCommandEntry(f"{_PACKAGE}.lifecycle:wait", "Wait until containers stop, then print their exit codes"),
}


@click.group(cls=LazyGroup, entries=COMMANDS, synonyms={"ps": "ls"})
def container() -> None:
    """Manage containers on this node."""
