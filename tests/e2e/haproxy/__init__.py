"""A real HAProxy, driven by the edge controller."""
