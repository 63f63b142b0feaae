"""This node's copies of swarm images: receiving uploads, keeping blobs, and serving them to other nodes."""
