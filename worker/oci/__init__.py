"""Generation of a container's OCI runtime spec from its task spec, its image config and the node's features.

All functions are pure and produce JSON-ready values. Anything that needs a lookup (the image's accounts, mount sources,
the network namespace) is passed as an argument.
"""
