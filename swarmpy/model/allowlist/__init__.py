"""The allow-list for callers who must not take over a node or another stack: deployers and restricted sockets.

`fields` checks a spec against the classification of its fields. `node_access` finds what a spec needs from its node,
`stack_access` what it needs outside its stack, and `exceptions` has the names with which an admin grants those needs.
`changes` compares two specs of one service.
"""
