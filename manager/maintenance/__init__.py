"""Upgrades of the whole cluster, which the leader executes from a stored plan. See manager/DESIGN.md."""
