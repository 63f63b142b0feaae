"""The worker's gRPC stream to the leader: incoming and outgoing messages and their order.

It sends task statuses, the applied endpoints revision, logs and metrics, and receives assignments, endpoints and the
node's role. `messages` does the protobuf conversion. This package stores nothing on disk.
"""
