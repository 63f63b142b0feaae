"""DNS for service and task names in the `swarm.` zone.

`zone` holds the names, `responder` turns query packets into responses and caches them, and `udp`, `tcp` and
`server` are the transport. The package reads the endpoint table and owns its sockets. The node's server refuses names
outside the zone, so that resolvers try another server.
"""
