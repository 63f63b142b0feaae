"""Before-update hooks, which the leader runs as jobs."""
