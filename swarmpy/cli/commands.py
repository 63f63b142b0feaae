"""The top-level commands of `swarmpy`, with the text of its first help page."""

from __future__ import annotations

from typing import Final

from swarmpy.cli.lazy import LazyCommandEntry

ABOUT: Final = "Run services on a cluster of nodes: the verbs and flags of Docker Swarm."

HERE: Final = "commands are about this machine's node, and ssh leads to others"
"""Hint shown when the user tries to target a remote machine."""

SWARM: Final = "The swarm"
CONTAINERS: Final = "Containers of this node"
IMAGES: Final = "Images of this node"
OTHERS: Final = "Others"

NOUNS: Final = {
    "swarm": LazyCommandEntry("swarmpy.cli.swarm.group:swarm", "Begin, join and manage the swarm", SWARM),
    "node": LazyCommandEntry("swarmpy.cli.node.group:node", "Manage the nodes of the swarm", SWARM),
    "service": LazyCommandEntry("swarmpy.cli.service.group:service", "Manage services", SWARM),
    "stack": LazyCommandEntry("swarmpy.cli.stack.group:stack", "Manage stacks of services, from Compose files", SWARM),
    "network": LazyCommandEntry("swarmpy.cli.network.group:network", "Manage networks", SWARM),
    "config": LazyCommandEntry("swarmpy.cli.config:config", "Manage configs", SWARM),
    "secret": LazyCommandEntry("swarmpy.cli.secret:secret", "Manage secrets", SWARM),
    "run": LazyCommandEntry("swarmpy.cli.container.run:run", "Run a command in a new container", CONTAINERS),
    "ps": LazyCommandEntry("swarmpy.cli.container.ls:ls", "List containers", CONTAINERS),
    "exec": LazyCommandEntry("swarmpy.cli.container.talk:exec_", "Run a command in a container that runs", CONTAINERS),
    "logs": LazyCommandEntry("swarmpy.cli.container.logs:logs", "Show the output of a container", CONTAINERS),
    "container": LazyCommandEntry(
        "swarmpy.cli.container.group:container", "Manage containers: stop, rm, cp, ...", CONTAINERS
    ),
    "volume": LazyCommandEntry("swarmpy.cli.volume:volume", "Manage volumes", CONTAINERS),
    "pull": LazyCommandEntry("swarmpy.cli.image.transfer:pull", "Pull an image from its registry", IMAGES),
    "push": LazyCommandEntry("swarmpy.cli.image.transfer:push", "Push an image to its registry", IMAGES),
    "build": LazyCommandEntry("swarmpy.cli.image.build:build", "Build an image from a Dockerfile, by buildah", IMAGES),
    "image": LazyCommandEntry("swarmpy.cli.image.group:image", "Manage images: ls, tag, rm, save, import, ...", IMAGES),
    "login": LazyCommandEntry("swarmpy.cli.image.login:login", "Log in to a registry", IMAGES),
    "logout": LazyCommandEntry("swarmpy.cli.image.login:logout", "Forget the credentials of a registry", IMAGES),
    "resolve": LazyCommandEntry(
        "swarmpy.cli.resolve.command:resolve", "Show what a name is to a task or node, and why", OTHERS
    ),
    "inspect": LazyCommandEntry(
        "swarmpy.cli.system.inspect:inspect", "Show anything that has a name or an id in detail", OTHERS
    ),
    "events": LazyCommandEntry(
        "swarmpy.cli.system.events:events", "Follow what happens to this node's containers", OTHERS
    ),
    "system": LazyCommandEntry(
        "swarmpy.cli.system.group:system", "See what the disk holds, and remove what nothing uses", OTHERS
    ),
    "info": LazyCommandEntry("swarmpy.cli.system.info:info", "Show this node and the swarm it is in", OTHERS),
    "version": LazyCommandEntry("swarmpy.cli.system.info:version", "Show the versions of command and node", OTHERS),
    "help": LazyCommandEntry("swarmpy.cli.help:help_", "Show the help of a command", OTHERS),
    "completion": LazyCommandEntry(
        "swarmpy.cli.completion:completion", "Print the script that completes commands", OTHERS
    ),
}
EPILOG: Final = """\b
To begin:
  swarmpyd --addr ADDRESS        start this machine's node, as root for containers
  swarmpy swarm init             begin a swarm; it says how others join
  swarmpy service create --name web --replicas 2 -p 8080:80 nginx
  swarmpy service ps web

`swarmpy COMMAND --help` says more. Docker's short forms (stop, rm, cp, images, ...) work, too.
"""
