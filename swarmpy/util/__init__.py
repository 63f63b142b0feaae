"""Utilities that know nothing of swarms: asyncio helpers, tar files, templates, clocks, files, logging and units."""
