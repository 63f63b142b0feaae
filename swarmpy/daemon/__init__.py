"""The node supervisor, `swarmpyd`, and code shared by the node's standard-library-only processes.

It owns the top level of the state directory: `lock`, `node.json` (role, addresses, boot ID) and `run/` (sockets, PID
records, exit statuses of orphans). It reads the kernel's boot ID and `/proc`. It imports only a small part of the
standard library, to stay small and reliable.
"""
