"""A netlink client for nftables that needs no external programs.

`attributes`, `expressions`, `phrases` and `batch` encode changes as bytes, without I/O. `sock` sends them, `dump` reads
the current state, and `removals` watches for deleted tables. Callers define the actual tables.
"""
