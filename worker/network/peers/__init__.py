"""The reachability of the other nodes from this one, with or without the mesh, and with or without root.

`detector` is the pure failure detector, `probes` sends its TCP probes, and `monitor` runs the two. `contacts` owns
`run/contacted-peers`. `echo` tests the path MTU, and `overlay` the path of overlay networks. `faults` collects what the
leader needs for its issues, and `ping` measures paths on request.
"""
