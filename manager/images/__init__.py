"""Swarm images: uploads, the choice of holders, replication and expiry."""
