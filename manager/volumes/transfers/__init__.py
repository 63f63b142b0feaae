"""Volume transfers: moves, imports and restores, which give volumes new data on one node."""
