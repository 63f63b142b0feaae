"""Migration from Docker Swarm: recreates its objects in this cluster, without modifying the Docker Swarm."""
