"""IPsec (ESP) for encrypted overlay networks. Traffic to other nodes is either encrypted or dropped.

The package owns this node's security associations and policies for the UDP port of encrypted networks, and
`run/encrypted`.
"""
