"""Upgrades of the whole swarm, which the leader executes from a stored plan. See manager/operations/DESIGN.md."""
