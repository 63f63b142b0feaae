"""Rollout analysis: compares a new version's HTTP errors and latency with the old version's, and stores a verdict."""
