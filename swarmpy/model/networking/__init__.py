"""Networks, ports, routes and their certificates, and the WireGuard mesh."""
