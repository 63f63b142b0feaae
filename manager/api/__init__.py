"""The control API: its business logic, and thin gRPC servicers that translate requests for it.

It writes what users may change: specs, node availability, role and labels, and the cluster's settings and tokens. It
reads everything. Writes are store transactions, made idempotent by the caller's request id.
"""
