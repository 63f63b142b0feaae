"""Standalone containers on this node (with or without a cluster), and user operations on service containers.

Owns `worker/standalone/` in the state directory: one record per container, with its config and state. The task runner
runs these containers like service tasks. A *run* is one execution of a container, from start to exit. Each run is
submitted under the same id, so the writable layer and the log survive restarts. The decision logic is in the pure
module `lifecycle`.
"""
