"""The formats of backups: restic repositories for volumes, and snapshot files for the swarm's state."""
