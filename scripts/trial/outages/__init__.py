"""The trial's outages of managers, nodes and links. Each runs small BusyBox services on a new swarm of its own layout.

`events.py` has the table of outages with their targets, and `figures.py` computes what they measure.
"""
