"""Volumes of other drivers than `local`: programs on this node that speak Docker's protocol for volume plugins.

`discovery` finds them, `protocol` asks one of them, `drivers` knows which there are, and `mounts` has them mount what
tasks use. The plugins know which volumes exist; `records` adds what their protocol does not carry.
"""
