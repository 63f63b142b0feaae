"""Raft's on-disk storage: `wal/` (the write-ahead log) and `snap/` (one snapshot).

The WAL is a series of segment files. Each holds frames: checksummed batches of records, written with one fsync each.
Entry data is opaque. All I/O goes through `disk.Disk`, except in `key_file`.

`storage` is the entry point. `wal` appends, `replay` reads the log at startup, and `contents` checks the invariants.
`frame`, `records` and `snapshot_file` define the formats, `crypt` encrypts, and `errors` builds the errors.
"""
