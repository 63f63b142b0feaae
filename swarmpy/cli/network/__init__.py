"""`swarmpy network`: commands for swarm-scoped and node-local networks."""
