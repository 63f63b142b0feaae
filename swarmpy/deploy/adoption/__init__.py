"""Migration from Docker Compose: the checks of a first deploy, `stack deploy --adopt`, and what later deploys keep."""
