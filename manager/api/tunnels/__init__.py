"""Tunnels, which carry calls of a node's own API from any manager to that node. See manager/api/DESIGN.md."""
