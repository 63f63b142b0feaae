"""`swarmpy volume`: the volumes of one node, and transfers of their data."""
