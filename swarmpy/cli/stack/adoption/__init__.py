"""Moving in from Docker Compose: the guards of a first deploy, `stack deploy --adopt`, and what later deploys keep."""
