"""A shop that takes orders and uploads."""
