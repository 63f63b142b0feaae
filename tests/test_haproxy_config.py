"""HAProxy's configuration, checked without HAProxy."""

import re

from swarmpy.worker.edge.config import Listener, render_config


def test_no_two_sections_share_a_name():
    """HAProxy refuses that from 3.3 on, and the older versions that most tests run on do not even warn."""
    text = render_config([Listener("0.0.0.0", 80, False)], max_open_files=9000, user=None, public_https_port=443)
    names = re.findall(r"^(?:defaults|frontend|backend|listen) (\S+)", text, re.MULTILINE)
    assert len(names) == len(set(names))
