"""A typed client for containerd's gRPC API, and the selection of the node's storage driver and OCI runtimes.

Owns the storage driver choice, recorded in `containerd/driver`. Reads `run/containerd.json`, in which swarmpyd records
which containerd this node uses. Protobuf types do not leave this package: the API uses the dataclasses in `types.py`,
and every failure is a SwarmError.
"""
