"""The `swarmpy container` command group."""

from __future__ import annotations

from typing import Final

import click

from swarmpy.cli.lazy import LazyCommandEntry, LazyGroup

_HERE: Final = "swarmpy.cli.container"
COMMANDS: Final = {
    "attach": LazyCommandEntry(f"{_HERE}.talk:attach", "Attach to a container that runs"),
    "commit": LazyCommandEntry(f"{_HERE}.commit:commit", "Make an image of what a container has become"),
    "cp": LazyCommandEntry(f"{_HERE}.copy:cp", "Copy files between a container and this machine"),
    "create": LazyCommandEntry(f"{_HERE}.run:create", "Make a container without starting it"),
    "diff": LazyCommandEntry(f"{_HERE}.look:diff", "Show what a container has changed in its image's files"),
    "exec": LazyCommandEntry(f"{_HERE}.talk:exec_", "Run a command in a container"),
    "export": LazyCommandEntry(f"{_HERE}.export:export", "Write all files of a container to an archive"),
    "inspect": LazyCommandEntry(f"{_HERE}.inspect:inspect", "Show containers in detail"),
    "kill": LazyCommandEntry(f"{_HERE}.change:kill", "Send containers a signal"),
    "logs": LazyCommandEntry(f"{_HERE}.logs:logs", "Show the output of a container"),
    "ls": LazyCommandEntry(f"{_HERE}.ls:ls", "List containers"),
    "pause": LazyCommandEntry(f"{_HERE}.change:pause", "Freeze all processes of containers"),
    "port": LazyCommandEntry(f"{_HERE}.look:port", "Show which ports of this machine lead to a container"),
    "prune": LazyCommandEntry(f"{_HERE}.change:prune", "Remove all containers that have ended"),
    "rename": LazyCommandEntry(f"{_HERE}.change:rename", "Give a container another name"),
    "restart": LazyCommandEntry(f"{_HERE}.change:restart", "Stop containers and start them again"),
    "rm": LazyCommandEntry(f"{_HERE}.change:rm", "Remove containers"),
    "run": LazyCommandEntry(f"{_HERE}.run:run", "Run a command in a new container"),
    "start": LazyCommandEntry(f"{_HERE}.change:start", "Start containers"),
    "stats": LazyCommandEntry(f"{_HERE}.stats:stats", "Show what containers use"),
    "stop": LazyCommandEntry(f"{_HERE}.change:stop", "Stop containers"),
    "top": LazyCommandEntry(f"{_HERE}.look:top", "Show the processes of a container"),
    "unpause": LazyCommandEntry(f"{_HERE}.change:unpause", "Let frozen containers go on"),
    "update": LazyCommandEntry(f"{_HERE}.change:update", "Give containers another restart rule"),
    "wait": LazyCommandEntry(f"{_HERE}.change:wait", "Wait until containers have ended, and show their exit codes"),
}


@click.group(cls=LazyGroup, entries=COMMANDS, synonyms={"ps": "ls"})
def container() -> None:
    """Manage the containers of this node."""
