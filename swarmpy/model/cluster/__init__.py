"""The cluster and its nodes: settings, node state, constraints, reboots, upgrades and recovery."""
