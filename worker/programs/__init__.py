"""The host's programs, which a package manager may remove, break or upgrade at any time."""
