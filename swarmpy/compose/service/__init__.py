"""Conversion of the parts of a Compose service: container, mounts, ports, and shorthands for `deploy` keys."""
