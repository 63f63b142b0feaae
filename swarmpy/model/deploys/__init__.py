"""Deploys of stacks, service history, and the rules for a change of a spec: ports, quotas and kept settings."""
