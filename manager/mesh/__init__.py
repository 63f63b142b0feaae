"""The managers' side of the WireGuard mesh: admission of nodes, and the conversion of a running swarm."""
