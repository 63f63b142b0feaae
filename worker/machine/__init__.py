"""The machine's properties and its administrator's permissions, which the managers use to schedule tasks.

This package stores nothing. It reads from the kernel and from `run/allowed.json`, which swarmpyd writes.
"""
