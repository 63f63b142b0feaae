"""The cluster's data model, as frozen structs.

Defines the fields of every object and its validation rules (`validate`). The model does no I/O, reads no clock and
generates no ids. Structs are shared by reference and never mutated; use `msgspec.structs.replace` to change one.
"""
