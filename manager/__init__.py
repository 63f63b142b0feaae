"""The manager: consensus, the replicated store, the control API and, on the leader, the control loops.

`manager.py` is the composition root; `leadership/control_loops.py` runs what only the leader does; `DESIGN.md` has an
overview. Imports `swarmpy` only, never `worker`.
"""
