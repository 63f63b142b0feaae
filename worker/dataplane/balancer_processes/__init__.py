"""Balancing on more than one core: the data plane accepts all connections, and its children carry them in turn with it.

Owns those child processes, and a socket to each. A child has no ports and no files, and knows only the services of the
connections that it was given. `balancers` is what the data plane uses, `child` its view of one process, and `serving`
what runs in that. See "Several processes" in `proxy/DESIGN.md`.
"""
