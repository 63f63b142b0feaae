"""The names by which a node recognizes the files of databases."""

from typing import Final

SERVER_MARKERS: Final = frozenset({"PG_VERSION", "ibdata1", "WiredTiger"})
"""Files that make their whole directory the database of a server: PostgreSQL, MySQL, MongoDB."""
DATABASE_MARKERS: Final = SERVER_MARKERS | {"CURRENT", "flows.json"}
"""Those, and the files that do so for LevelDB and its forks, and for Node-RED."""
JOURNAL_SUFFIXES: Final = ("-wal", "-journal", ".wal")
"""The suffixes of the files that have a database file's latest writes."""
