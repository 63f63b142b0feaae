"""What a node requires of its host's programs. The installer and the node check the same table."""

from types import MappingProxyType
from typing import Final

from swarmpy.model.version_order import version_key

MIN_VERSIONS: Final = MappingProxyType(
    {
        "containerd": "1.6",  # the oldest that is tested
        "runc": "1.1",  # recursive read-only mounts
        "haproxy": "2.6",  # adding servers at run time, and rules in a `defaults` section
        "restic": "0.18",
        "linux": "5.10",  # `nosymfollow` mounts, which only backups need
    }
)
_HAPROXY_FEATURES: Final = MappingProxyType({"+LUA": "Lua", "+OPENSSL": "OpenSSL"})


def is_supported(program: str, version: str) -> bool:
    return version_key(version) >= version_key(MIN_VERSIONS[program])


def haproxy_build_defect(feature_list: str) -> str:
    """Return what an HAProxy lacks, given the feature list of `haproxy -vv`; empty if it lacks nothing."""
    words = feature_list.split()
    missing = [name for word, name in _HAPROXY_FEATURES.items() if word not in words]
    return f"was built without {' and '.join(missing)}" if missing else ""
