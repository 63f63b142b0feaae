"""Creates one of everything that a swarm stores, for `scripts/keep_state.py`.

`steps.py` has the order of the steps, and the other modules have the steps of one subject each.

node1 is the manager, whose state directory is archived. node2 and node3 are workers; node3 is the one with problems.
Every server that the nodes are given is on the loopback address of their own network namespace.
"""
