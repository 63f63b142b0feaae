"""The shared dashboard, which runs as a swarm service behind an HTTPS route. Each user acts with their own token."""
