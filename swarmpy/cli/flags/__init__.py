"""Docker-compatible command-line flags: table-based declarations (`flag`) and typed value parsing (`values`)."""
