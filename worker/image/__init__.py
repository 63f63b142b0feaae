"""Image management on this node: pull, unpack, list, tag, remove, push, import and export.

Owns the content, image records and committed snapshots in the node's containerd namespace, and the containers'
snapshots (`ImageStore.snapshot`), which other packages refer to but never create. Accesses registries through
`swarmpy.registry`. All state lives in containerd, so none is lost when the worker is killed.
"""
