"""A netlink client for nftables that needs no external programs.

`attributes`, `expressions`, `matches` and `batch` encode changes as bytes, without I/O. `sock` sends them, `dump` reads
the current state, and `table_watch` watches for deleted tables. Callers describe their tables to `table`.
"""
