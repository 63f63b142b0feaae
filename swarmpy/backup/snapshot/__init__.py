"""Snapshot files for backups: the whole state of a cluster, portable between releases and machines.

This package owns the file format, atomic writing and corruption detection. The state inside is opaque here;
`swarmpy.manager.store` produces and reads it. A snapshot contains the cluster's root key and join tokens, so the file
is readable only by its owner.
"""
