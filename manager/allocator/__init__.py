"""The allocator of cluster-wide resources: VIP indexes, published ports, subnets and IP addresses.

It writes the allocated fields of networks, `Service.endpoint`, `allocated_for`, `allocation_problem` and
`Task.networks`. It moves tasks from NEW to PENDING once they and their service are fully allocated, and back if they
have no node and others need their addresses. It reads networks, services, service versions, tasks, node addresses and
the cluster's settings. Workers allocate the host ports of tasks.
"""
