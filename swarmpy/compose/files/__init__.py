"""Loading of Compose files into one document: parsing, interpolation, `include`, `extends`, merging and profiles."""
