"""The trial's clients. They use only the standard library and Debian's packages, because some run in a container."""
