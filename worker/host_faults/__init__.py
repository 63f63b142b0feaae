"""Faults of the host: programs that a package manager has removed, broken or upgraded, and disks that fail."""
