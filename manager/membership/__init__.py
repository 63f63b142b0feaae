"""Raft membership: managers joining and leaving, and keeping the node rows in sync with the Raft configuration.

It writes `Node.manager`, `Cluster.next_raft_id` and `Cluster.feature_level`, and reads the user-assigned node roles and
Raft's members. Changes happen one at a time. A leaving member is removed from Raft first, and a joining member is
written to the rows first, so that every member always has an address.
"""
