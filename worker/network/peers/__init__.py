"""The reachability of the other nodes from this one, with or without the mesh, and with or without root.

`detector` is the pure failure detector, `probes` sends its TCP probes, and `monitor` runs the two. `echo` tests the
path MTU, and `ping` measures the paths to other nodes on request.
"""
