"""`swarmpy resolve`: resolve a DNS name as a task or node would, and explain the result from cluster state."""
