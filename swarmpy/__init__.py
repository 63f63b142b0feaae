"""swarmpy: a Swarm-style cluster orchestrator.

This package holds the types that managers and workers share (model, errors, wire) and the user-facing parts (client,
command line, stack files, supervisor). It imports neither `manager` nor `worker`.
"""

__version__ = "0.10.0"
