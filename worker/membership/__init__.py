"""Cluster membership of this node: joining and leaving, its certificate, and its manager process.

This package owns `worker/identity*` and the manager's recovery orders in the state directory. `member` runs the session
and the data plane link while the node is in a cluster. `join` and `renewal` request certificates from any manager, in a
short-lived subprocess. `membership` serializes membership changes.
"""
