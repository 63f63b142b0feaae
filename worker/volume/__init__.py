"""The volumes of this node: kept, mounted while tasks use them, and served to users.

Owns `volumes/`, `plugin-volumes/` and `run/volumes/` below the state directory. `catalog` resolves names across drivers
and decides each volume's lifetime, `users` finds the containers that use one, `store` keeps the local directories,
`mounts` mounts what a volume's options name (a file server, a disk), and `api` and `servicer` serve them on node.sock.
"""
