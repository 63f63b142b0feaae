"""Engine API handlers, one module per object type: parse the request, call the node, convert the result."""
