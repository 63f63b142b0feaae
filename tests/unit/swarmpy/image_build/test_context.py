"""Parsing of `.dockerignore` into exclude patterns for clients."""

from __future__ import annotations

from swarmpy.image_build.context import parse_patterns, sendable_patterns


def test_patterns_are_normalized_as_in_docker() -> None:
    text = "# said at the top\r\n/node_modules/\r\n\n  *.log  \n!keep.log\n./a/../b\n! /c\n #no comment\n/\n"
    assert parse_patterns(text) == ("node_modules", "*.log", "!keep.log", "b", "!c", "#no comment", "/")


def test_non_ascii_patterns_never_exclude_wanted_files() -> None:
    assert sendable_patterns(("node_modules", "übersetzt", "!keep")) == ("node_modules", "!keep")
    assert sendable_patterns(("*", "!übersetzt")) == ()
