"""Node authentication: certificates, join tokens, unlock keys, and the identity that a node stores on disk.

Only `identity` and `node_key` do I/O. The `x509` module loads the cryptography library, which takes memory, so
long-running processes import it only when they create certificates.
"""
