"""The worker: this node's identity, its session with the managers, and the tasks that run here.

`worker.py` is the composition root. `membership/member.py` assembles the components that exist only while the node is
in a cluster. `DESIGN.md` has an overview of the node's processes. This package imports `swarmpy`, never
`manager`.
"""
