"""The task host: the parent of all process tasks on a node, so that they outlive the node's other processes.

It owns `taskhost/` (lock and journal) and `run/taskhost.sock`. It recovers missed exits from `/proc` and the
supervisor. It imports only a small part of the standard library. The worker creates and removes the tasks' cgroups,
FIFOs and working directories.
"""
