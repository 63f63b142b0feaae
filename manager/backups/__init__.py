"""Backups: their targets, the leader's loop that makes and verifies them, and restores."""
