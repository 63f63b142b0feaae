"""Volumes on this node: storage, mounting for tasks, and the user API.

Owns `volumes/`, `plugin-volumes/` and `run/volumes/` in the state directory. `catalog` resolves names across drivers
and decides each volume's lifetime, `users` finds the containers that use one, `store` manages the local directories,
`mounts` mounts volumes with driver options (a file server, a disk), and `api` and `servicer` expose them on node.sock.
"""
