"""The subset of BuildKit's gRPC API that is used here, generated from `proto/`."""
