"""Container networking on a node: attaches tasks to networks with Linux links (`link`) and nftables tables (`nft`).

The package owns `run/netns/`, `run/addresses/`, `run/wiring/` and `network/` in the state directory, and the host's
links and tables that are named after the node's key. All names derive from task and network IDs, so a restarted worker
can find what exists and remove leftovers. It consumes endpoint updates (`kernel_sync`) and tells the data plane where
to serve DNS. `lost_tasks` resets the connections to tasks on lost nodes.

`wiring`, `view` and `attachment` are pure. `host_network` and `task_tables` modify the kernel from a single thread
(`kernel_thread`), and are imported when the first task needs them.
"""
