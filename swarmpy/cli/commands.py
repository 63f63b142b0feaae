"""The top-level commands of `swarmpy`, with the text of its first help page."""

from __future__ import annotations

from typing import Final

from swarmpy.cli.lazy import Entry

ABOUT: Final = "Run services on a cluster of nodes: the verbs and flags of Docker Swarm."

HERE: Final = "commands are about this machine's node, and ssh leads to others"
"""Hint shown when the user tries to target a remote machine."""

SWARM: Final = "The swarm"
CONTAINERS: Final = "Containers of this node"
IMAGES: Final = "Images of this node"
OTHERS: Final = "Others"

NOUNS: Final = {
    "swarm": Entry("swarmpy.cli.swarm.group:swarm", "Begin, join and manage the swarm", SWARM),
    "node": Entry("swarmpy.cli.node.group:node", "Manage the nodes of the swarm", SWARM),
    "service": Entry("swarmpy.cli.service.group:service", "Manage services", SWARM),
    "stack": Entry("swarmpy.cli.stack.group:stack", "Manage stacks of services, from Compose files", SWARM),
    "network": Entry("swarmpy.cli.network.group:network", "Manage networks", SWARM),
    "config": Entry("swarmpy.cli.config:config", "Manage configs", SWARM),
    "secret": Entry("swarmpy.cli.secret:secret", "Manage secrets", SWARM),
    "run": Entry("swarmpy.cli.container.run:run", "Run a command in a new container", CONTAINERS),
    "ps": Entry("swarmpy.cli.container.ls:ls", "List containers", CONTAINERS),
    "exec": Entry("swarmpy.cli.container.talk:exec_", "Run a command in a container that runs", CONTAINERS),
    "logs": Entry("swarmpy.cli.container.logs:logs", "Show the output of a container", CONTAINERS),
    "container": Entry("swarmpy.cli.container.group:container", "Manage containers: stop, rm, cp, ...", CONTAINERS),
    "volume": Entry("swarmpy.cli.volume:volume", "Manage volumes", CONTAINERS),
    "pull": Entry("swarmpy.cli.image.transfer:pull", "Pull an image from its registry", IMAGES),
    "push": Entry("swarmpy.cli.image.transfer:push", "Push an image to its registry", IMAGES),
    "build": Entry("swarmpy.cli.image.build:build", "Build an image from a Dockerfile, by buildah", IMAGES),
    "image": Entry("swarmpy.cli.image.group:image", "Manage images: ls, tag, rm, save, import, ...", IMAGES),
    "login": Entry("swarmpy.cli.image.login:login", "Log in to a registry", IMAGES),
    "logout": Entry("swarmpy.cli.image.login:logout", "Forget the credentials of a registry", IMAGES),
    "resolve": Entry("swarmpy.cli.resolve.command:resolve", "Show what a name is to a task or node, and why", OTHERS),
    "inspect": Entry("swarmpy.cli.system.inspect:inspect", "Show anything that has a name or an id in detail", OTHERS),
    "events": Entry("swarmpy.cli.system.events:events", "Follow what happens to this node's containers", OTHERS),
    "system": Entry("swarmpy.cli.system.group:system", "See what the disk holds, and remove what nothing uses", OTHERS),
    "info": Entry("swarmpy.cli.system.info:info", "Show this node and the swarm it is in", OTHERS),
    "version": Entry("swarmpy.cli.system.info:version", "Show the versions of command and node", OTHERS),
    "help": Entry("swarmpy.cli.help:help_", "Show the help of a command", OTHERS),
    "completion": Entry("swarmpy.cli.completion:completion", "Print the script that completes commands", OTHERS),
}
EPILOG: Final = """\b
To begin:
  swarmpyd --addr ADDRESS        start this machine's node, as root for containers
  swarmpy swarm init             begin a swarm; it says how others join
  swarmpy service create --name web --replicas 2 -p 8080:80 nginx
  swarmpy service ps web

`swarmpy COMMAND --help` says more. Docker's short forms (stop, rm, cp, images, ...) work, too.
"""
