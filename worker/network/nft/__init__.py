"""nftables and conntrack over netlink: published ports on the host, and VIPs in task namespaces.

It builds on `swarmpy.worker.machine.netfilter`. `host_table` manages one table per node (`swarmpy_<key>`), `forwarding`
adds accept rules to other firewalls, `vips` manages one table per task namespace (`swarmpy`), and `conntrack` deletes
stale flows.

A restarted worker rebuilds the host's tables from `records.StoredNetwork`.
"""
