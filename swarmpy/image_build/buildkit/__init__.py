"""A BuildKit protocol server, for `docker build` with buildx and `docker compose up --build`.

A client opens two connections. On one it requests a build (`control`). On the other, its session, it serves what the
build needs: files, secrets and registry credentials (`session`). `swarmpy.image_build` does the build, and its output
is reported as BuildKit steps (`steps`). This package has no HTTP code and no persistent state.
"""
