"""etcd's command line, membership and keys. All requests raise OSError while etcd has no quorum."""

import base64
from typing import Any

from member import layout, web
from member.rules import EtcdStart

LOCAL = "127.0.0.1"


def has_data() -> bool:
    return any(layout.ETCD.glob("member/wal/*.wal"))


def command(address: str, start: EtcdStart) -> list[str]:
    """Return the command for this member. etcd ignores the `initial` options if it has data."""
    name = layout.own_name()
    options = {
        "name": name,
        "data-dir": layout.ETCD,
        "listen-peer-urls": f"http://{address}:{layout.ETCD_PEER_PORT}",
        "listen-client-urls": f"http://{address}:{layout.ETCD_CLIENT_PORT},http://{LOCAL}:{layout.ETCD_CLIENT_PORT}",
        "advertise-client-urls": f"http://{layout.host(name)}:{layout.ETCD_CLIENT_PORT}",
        "initial-advertise-peer-urls": _peer_url(name),
        "initial-cluster": ",".join(f"{member}={_peer_url(member)}" for member in layout.MEMBERS),
        "initial-cluster-state": start.value,
        "heartbeat-interval": 200,  # twice the defaults, since etcd shares its disk with PostgreSQL
        "election-timeout": 2000,
        "auto-compaction-retention": "1h",
        "snapshot-count": 10000,
        "log-level": "error",  # it would warn several times a second while a member is down
    }
    return ["etcd", *(f"--{option}={value}" for option, value in options.items())]


def members(host: str) -> Any:
    return _call(host, "cluster/member/list", {"linearizable": True})["members"]


def make_room(host: str) -> None:
    """Have the cluster expect this member as a new one. A member that has lost its data must not vote as before."""
    url = _peer_url(layout.own_name())
    own = next((member for member in members(host) if url in member["peerURLs"]), None)
    if own is not None and not own.get("clientURLs"):  # it has never started
        return
    if own is not None:
        _call(host, "cluster/member/remove", {"ID": own["ID"]})
    _call(host, "cluster/member/add", {"peerURLs": [url]})


def get(key: str) -> str | None:
    found = _call(LOCAL, "kv/range", {"key": _encode(key)}).get("kvs")
    return base64.b64decode(found[0].get("value", "")).decode() if found else None


def put(key: str, value: str) -> None:
    _call(LOCAL, "kv/put", {"key": _encode(key), "value": _encode(value)})


def put_if_missing(key: str, value: str) -> None:
    is_missing = {"key": _encode(key), "target": "CREATE", "create_revision": 0}
    write = {"request_put": {"key": _encode(key), "value": _encode(value)}}
    _call(LOCAL, "kv/txn", {"compare": [is_missing], "success": [write]})


def _peer_url(member: str) -> str:
    return f"http://{layout.host(member)}:{layout.ETCD_PEER_PORT}"


def _encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _call(host: str, method: str, body: object) -> Any:
    return web.call(host, layout.ETCD_CLIENT_PORT, f"/v3/{method}", body)
