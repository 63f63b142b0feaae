"""The top-level commands of `swarmpy`, with the text of its first help page."""

from __future__ import annotations

from typing import Final

from swarmpy.cli.lazy import LazyCommandEntry

DESCRIPTION: Final = "Run services on a cluster of nodes, with the commands and flags of Docker Swarm."

SWARM_SECTION: Final = "Swarm commands"
CONTAINERS_SECTION: Final = "Container commands (one node)"
IMAGES_SECTION: Final = "Image commands"
OTHER_SECTION: Final = "Other commands"

COMMANDS: Final = {
    "swarm": LazyCommandEntry("swarmpy.cli.swarm.group:swarm", "Create, join and manage the swarm", SWARM_SECTION),
    "node": LazyCommandEntry("swarmpy.cli.node.group:node", "Manage swarm nodes", SWARM_SECTION),
    "service": LazyCommandEntry("swarmpy.cli.service.group:service", "Manage services", SWARM_SECTION),
    "stack": LazyCommandEntry("swarmpy.cli.stack.group:stack", "Manage stacks defined in Compose files", SWARM_SECTION),
    "network": LazyCommandEntry("swarmpy.cli.network.group:network", "Manage networks", SWARM_SECTION),
    "route": LazyCommandEntry("swarmpy.cli.route.group:route", "Show HTTPS routes and certificates", SWARM_SECTION),
    "config": LazyCommandEntry("swarmpy.cli.data_commands:config", "Manage configs", SWARM_SECTION),
    "secret": LazyCommandEntry("swarmpy.cli.data_commands:secret", "Manage secrets", SWARM_SECTION),
    "volume": LazyCommandEntry("swarmpy.cli.volume.group:volume", "Manage, move and restore volumes", SWARM_SECTION),
    "backup": LazyCommandEntry("swarmpy.cli.backup.group:backup", "Back up volumes and the swarm", SWARM_SECTION),
    "operation": LazyCommandEntry(
        "swarmpy.cli.operation:operation", "List and cancel moves, backups, reboots, ...", SWARM_SECTION
    ),
    "top": LazyCommandEntry("swarmpy.cli.top:top", "Show the live usage of nodes and services", SWARM_SECTION),
    "dashboard": LazyCommandEntry("swarmpy.dashboard.command:dashboard", "Serve the web dashboard", SWARM_SECTION),
    "alert": LazyCommandEntry("swarmpy.cli.alert:alert", "Show current issues and manage alerts", SWARM_SECTION),
    "user": LazyCommandEntry("swarmpy.cli.access.user:user", "Manage users and their roles", SWARM_SECTION),
    "token": LazyCommandEntry("swarmpy.cli.access.token:token", "Manage tokens for users and CI", SWARM_SECTION),
    "sso": LazyCommandEntry("swarmpy.cli.access.sso:sso", "Manage single sign-on", SWARM_SECTION),
    "whoami": LazyCommandEntry("swarmpy.cli.access.user:whoami", "Show your user and roles", SWARM_SECTION),
    "audit": LazyCommandEntry("swarmpy.cli.access.audit:audit", "Show who did what", SWARM_SECTION),
    "run": LazyCommandEntry(
        "swarmpy.cli.container.run:run", "Create and run a new container from an image", CONTAINERS_SECTION
    ),
    "ps": LazyCommandEntry("swarmpy.cli.container.ls:ls", "List containers", CONTAINERS_SECTION),
    "exec": LazyCommandEntry(
        "swarmpy.cli.container.exec_attach:exec_", "Execute a command in a running container", CONTAINERS_SECTION
    ),
    "logs": LazyCommandEntry("swarmpy.cli.container.logs:logs", "Fetch the logs of a container", CONTAINERS_SECTION),
    "container": LazyCommandEntry(
        "swarmpy.cli.container.group:container", "Manage containers: stop, rm, cp, ...", CONTAINERS_SECTION
    ),
    "pull": LazyCommandEntry("swarmpy.cli.image.transfer:pull", "Download an image from a registry", IMAGES_SECTION),
    "push": LazyCommandEntry("swarmpy.cli.image.transfer:push", "Upload an image to a registry", IMAGES_SECTION),
    "build": LazyCommandEntry(
        "swarmpy.cli.image.build:build", "Build an image from a Dockerfile, using buildah", IMAGES_SECTION
    ),
    "image": LazyCommandEntry(
        "swarmpy.cli.image.group:image", "Manage a node's images, or with --swarm the swarm's", IMAGES_SECTION
    ),
    "login": LazyCommandEntry("swarmpy.cli.image.login:login", "Log in to a registry", IMAGES_SECTION),
    "logout": LazyCommandEntry("swarmpy.cli.image.login:logout", "Log out from a registry", IMAGES_SECTION),
    "context": LazyCommandEntry(
        "swarmpy.cli.context:context", "Manage connections to clusters, over SSH or the user port", OTHER_SECTION
    ),
    "resolve": LazyCommandEntry(
        "swarmpy.cli.resolve.command:resolve",
        "Look up a DNS name as a task or node would, and explain the result",
        OTHER_SECTION,
    ),
    "inspect": LazyCommandEntry(
        "swarmpy.cli.system.inspect:inspect", "Show details of any object by name or ID", OTHER_SECTION
    ),
    "events": LazyCommandEntry("swarmpy.cli.system.events:events", "Stream node and cluster events", OTHER_SECTION),
    "system": LazyCommandEntry(
        "swarmpy.cli.system.group:system", "Show disk usage, remove unused data, or shut down this node", OTHER_SECTION
    ),
    "info": LazyCommandEntry(
        "swarmpy.cli.system.info:info", "Show information about this node and its swarm", OTHER_SECTION
    ),
    "version": LazyCommandEntry("swarmpy.cli.system.info:version", "Show the client and node versions", OTHER_SECTION),
    "help": LazyCommandEntry("swarmpy.cli.help:help_", "Show help for a command", OTHER_SECTION),
    "completion": LazyCommandEntry(
        "swarmpy.cli.completion:completion", "Generate a shell completion script", OTHER_SECTION
    ),
}
EPILOG: Final = """\b
Getting started, from any machine that can reach a server over SSH:
  swarmpy swarm init --host root@SERVER --firewall
  swarmpy swarm update --acme-email ADDRESS   get certificates for HTTPS
  swarmpy stack deploy --build shop           deploy ./compose.yaml
  swarmpy node add root@SERVER2               add a server

Run `swarmpy COMMAND --help` for details. Docker's shortcuts (stop, rm, cp, images, ...) also work.
"""
