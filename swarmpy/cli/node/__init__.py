"""`swarmpy node`: commands that manage swarm nodes."""
