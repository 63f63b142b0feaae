"""This node's part in adopting a Docker Compose project: finding other containers' data, and taking a project over."""
