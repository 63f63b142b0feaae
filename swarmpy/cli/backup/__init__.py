"""`swarmpy backup`: backups of volumes and of the swarm's state, and their targets."""
