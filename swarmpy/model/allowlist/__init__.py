"""The allow-list for callers who must not take over a node or another stack: deployers and restricted sockets.

`fields` classifies every field of every spec, `rules` has the checks of single fields, and `exceptions` has the names
with which an admin allows more. `changes` compares two specs of one service.
"""
