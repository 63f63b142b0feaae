"""The node's reserve of memory and process IDs, and the eviction of the task that exhausts either."""
