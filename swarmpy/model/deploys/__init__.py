"""Deploys of stacks, service history, and the rules for a change of a spec: renames, quotas and kept settings."""
