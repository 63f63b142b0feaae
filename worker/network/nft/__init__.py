"""nftables and conntrack over netlink: published ports on the host, and VIPs in task namespaces.

It builds on `swarmpy.worker.machine.netfilter`. `host_table` manages one table per node (`swarmpy_<key>`), `forwarding`
adds accept rules to other firewalls, `vips` manages one table per task namespace (`swarmpy`), and `conntrack` deletes
stale flows.

The kernel holds all state, and a restarted worker reads it back. Nothing is stored on disk.
"""
