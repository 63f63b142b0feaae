"""Image registry support: references, manifests, the OCI distribution protocol over HTTP, and credentials.

Owns no node state. `docker_config` reads and writes the user's Docker config file. `client` talks to registries; it
needs aiohttp, so commands import it lazily. The decision logic is pure: `reference`, `platforms`, `manifests`
and `errors`. Settings (`settings`) are passed as arguments.
"""
