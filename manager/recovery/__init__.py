"""Disaster recovery: restarts the cluster with a single manager, after quorum loss or from a snapshot file.

It runs before the Raft log is opened, and replaces the log directory with a rebuilt one (see `raft.new` and
`raft.old-<UTC>`) that includes a report. It reads the recovery order written by this node's worker, the current log and
the snapshot file. The rebuilt log starts with a snapshot: the old state, plus one transaction that makes this the only
manager.
"""
