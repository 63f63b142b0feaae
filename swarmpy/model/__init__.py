"""The cluster's data model, as frozen structs, and the pure rules that several programs share.

The packages are layers, which CONTRIBUTING.md lists. The model does no I/O, reads no clock and generates no ids.
Structs are shared by reference and never mutated; use `msgspec.structs.replace` to change one.
"""
