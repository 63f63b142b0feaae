"""Docker-compatible commands for containers on this node: `swarmpy container`, `swarmpy run` and others."""
