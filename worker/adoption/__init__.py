"""This node's part in moving in from Docker Compose: what other containers use, and the takeover of a project."""
