"""The load balancer: accepts on published ports and VIPs, and proxies to ready tasks in strict round-robin order.

It owns the listening sockets that the data plane process gives it, all their connections, and the counters. It receives
endpoints from the data plane and writes nothing to disk. DESIGN.md describes the life of a connection and has
benchmarks.
"""
