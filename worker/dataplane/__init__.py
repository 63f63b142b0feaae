"""The data plane process: a node's DNS server and load balancer. User traffic never waits for control work.

It owns `dataplane/` in the state directory (the last known endpoints), `run/dataplane.sock`, and every port that
receives user traffic. Its input is what the worker sends on that socket, and it writes no other state. See
DESIGN.md.

`endpoints`, `protocol`, `dns.wire`, `dns.zone` and `dns.responder` are pure. `plane` wires the components together.
`client` is the worker's end of the socket.
"""
