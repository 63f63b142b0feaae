"""The WireGuard mesh on a node: its device, its peers and its guards.

The guards are a route and firewall rules that keep the mesh's traffic from leaving unencrypted on other links.
"""
