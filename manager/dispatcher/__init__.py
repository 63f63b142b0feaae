"""The dispatcher: connects the store to the workers, with one session per worker.

It owns the sessions, node heartbeats, the derived endpoints and the drain watermark. None of these is stored; a new
leader rebuilds them from each session's hello. It reads tasks, services, service versions and nodes. It writes task
statuses from ACCEPTED onwards, including ORPHANED, and each node's state, description and addresses.
"""
