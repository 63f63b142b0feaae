"""One member of the cluster: a supervisor for etcd and Patroni, which elect the primary and replicate the data.

The supervisor does what those two leave to an administrator. It forms the cluster, replaces a lost etcd member, sets
the passwords, and rebuilds a standby that cannot catch up. `rules.py` has its decisions.
"""
