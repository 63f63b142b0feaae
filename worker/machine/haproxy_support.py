"""Detection of an HAProxy that can serve routes."""

from __future__ import annotations

import re
import subprocess
from typing import Final

MIN_VERSION: Final = (2, 6)
"""Earlier versions cannot add servers at run time, and reject several of the rules."""
_TIMEOUT_S: Final = 30.0
_VERSION: Final = re.compile(r"^HA-?Proxy version (\d+)\.(\d+)", re.MULTILINE)
_FEATURES: Final = {"+LUA": "Lua", "+OPENSSL": "OpenSSL"}


def haproxy_problem(program: str) -> str:
    """Run an installed HAProxy, and return why it cannot serve routes, with the fix; empty if it can."""
    try:
        result = subprocess.run(
            [program, "-vv"], capture_output=True, text=True, errors="replace", timeout=_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        defect = f"cannot be run ({error})"
    else:
        defect = find_defect(result.stdout)
    if not defect:
        return ""
    needed = ".".join(map(str, MIN_VERSION))
    return (
        f"{program} {defect}, so this node serves no routes: install HAProxy {needed} or later, built with Lua and "
        "OpenSSL, and restart swarmpyd"
    )


def find_defect(build_information: str) -> str:
    """Return what is wrong with the HAProxy that printed this for `haproxy -vv`; empty if nothing is."""
    if (version := _VERSION.search(build_information)) is None:
        return "does not report its version with -vv"
    if (int(version[1]), int(version[2])) < MIN_VERSION:
        return f"is version {version[1]}.{version[2]}"
    words = build_information.split()
    missing = [name for word, name in _FEATURES.items() if word not in words]
    return f"was built without {' and '.join(missing)}" if missing else ""
