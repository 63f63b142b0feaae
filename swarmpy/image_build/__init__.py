"""Image builds from Dockerfiles: buildah runs the steps, and the node supplies base images and imports the result.

This package keeps no state; the build cache is in buildah's own storage.
"""
