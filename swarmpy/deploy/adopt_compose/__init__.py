"""Migration from Docker Compose.

This package checks a first deploy for data that Docker has, runs `stack deploy --adopt`, and keeps the adopted volumes
and images in later deploys.
"""
