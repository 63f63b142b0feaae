"""The client side of swarm images: building them with Docker or buildah, and packing their layers for an upload."""
