"""Upgrades and reboots, which the leader executes from stored plans. See manager/DESIGN.md."""
