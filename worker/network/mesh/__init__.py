"""The WireGuard mesh on a node: its device and peers, and the guards that keep its traffic off other links."""
