"""Volume plugins: drivers other than `local`, run as programs that speak Docker's volume plugin protocol.

`discovery` finds them, `protocol` is the client, `drivers` tracks which are available, and `mounts` mounts their
volumes for tasks. The plugins know which volumes exist; `records` stores the metadata that the protocol does not carry.
"""
