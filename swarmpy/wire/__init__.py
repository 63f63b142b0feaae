"""Conversion between model structs and protobuf messages. No other package knows both."""
