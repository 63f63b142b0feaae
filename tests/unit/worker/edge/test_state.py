"""The routes that a node keeps in memory and on disk."""

import msgspec

from swarmpy.api.v1 import edge_pb2
from swarmpy.model.networking.route import RouteSpec
from swarmpy.rpc.convert import to_proto
from swarmpy.worker.edge.state import EMPTY, apply_update, load_state


def test_routes_share_one_copy_of_a_page_and_of_their_passwords(tmp_path):
    state, contents = EMPTY, {"error_page": b"Sorry", "maintenance_page": b"Back soon", "htpasswd": "ann:hash"}
    for host in ("a.test", "b.test"):
        route = edge_pb2.EdgeRoute(service_id="web", spec=to_proto(RouteSpec(host, 80)), **contents)
        state = apply_update(state, edge_pb2.EdgeUpdate(routes=[route]))
    (tmp_path / "routes").write_bytes(msgspec.msgpack.encode(state))
    for first, second in (state.routes.values(), load_state(tmp_path / "routes").routes.values()):
        for name, content in contents.items():
            assert getattr(first, name) == content
            assert getattr(first, name) is getattr(second, name)
