"""`swarmpy stack`: deploy and manage the services, networks, secrets and configs of a Compose file."""
