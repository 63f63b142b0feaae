"""The size limit of environment files."""

from pathlib import Path

import pytest

from swarmpy.errors import SwarmError
from swarmpy.notation.pairs import read_env_file


def test_an_endless_file_is_refused():
    with pytest.raises(SwarmError, match="larger than 1 MiB"):
        read_env_file(Path("/dev/zero"))
