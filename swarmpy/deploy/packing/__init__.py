"""What a client sends to the swarm: images that it builds with Docker or buildah, and the project's files."""
