"""Installation of nodes over SSH, from a release archive. It runs on the client; `host.sh` runs on the hosts."""
