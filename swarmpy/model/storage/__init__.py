"""Volumes, mounts and backups, with the rules for what counts as a service's data."""
