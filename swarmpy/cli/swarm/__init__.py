"""`swarmpy swarm`: create, join, leave and manage the swarm, including snapshots and Raft status."""
