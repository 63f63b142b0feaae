"""Every RPC has a policy that fits it, and so has every table. A method without one is refused."""

from types import SimpleNamespace

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.gateway.methods import api_methods, forwarded_methods
from swarmpy.manager.access.guarded_store import GuardedStore
from swarmpy.manager.api.authorization import Authorizer
from swarmpy.manager.store import tables
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.config import Config
from swarmpy.model.states import NodeRole
from swarmpy.rpc.policy import PACKAGE, POLICIES, Nodes, Runs, Users
from swarmpy.security.names import CertificateSubject, spiffe_uri
from tests.support.api import expect_error
from tests.support.store import put, running_store
from tests.support.users import access_api, grant

METHODS = api_methods()
GET_CLUSTER = f"{PACKAGE}Control/GetCluster"


def names(condition):
    """Return `Service/Method` for each method whose policy and descriptor meet the condition."""
    return {path.removeprefix(PACKAGE) for path, policy in POLICIES.items() if condition(policy, METHODS[path])}


def test_every_method_has_a_policy_and_every_policy_a_method():
    assert POLICIES.keys() == METHODS.keys(), "see swarmpy/rpc/policy.py"


def test_writes_run_on_the_leader():
    writes = names(lambda _, method: "request_id" in method.input_type.fields_by_name)
    elsewhere = writes & names(lambda policy, _: policy.runs not in (Runs.LEADER, Runs.NODE))
    assert elsewhere == {"AuditWriter/AppendAudit"}  # its caller finds the leader


def test_followers_may_relay_what_runs_on_the_leader():
    relayed = names(lambda policy, _: policy.runs in (Runs.LEADER, Runs.LEADER_UNLESS_STALE))
    assert not relayed & names(lambda policy, _: policy.nodes is Nodes.NONE)


def test_streams_have_a_policy_that_supports_them():
    uploads, downloads = names(lambda _, m: m.client_streaming), names(lambda _, m: m.server_streaming)
    assert uploads <= names(lambda policy, _: policy.runs in (Runs.HERE, Runs.HERE_OR_RELAYED, Runs.NODE))
    assert not (uploads | downloads) & names(lambda p, _: p.users is Users.ANYONE or p.nodes is Nodes.READERS)


def test_the_calls_that_are_relayed_on_request_are_only_these():
    """A handler that identifies its caller by the certificate would take a relayed call for the follower's own."""
    assert names(lambda policy, _: policy.runs is Runs.HERE_OR_RELAYED) == {
        "Dispatcher/AnnounceRestart",
        "Dispatcher/Beat",
        "Dispatcher/Session",
        "Tunnels/ReceiveRequests",
        "Tunnels/SendResponses",
    }


def test_the_calls_that_need_no_user_are_only_these():
    """Workers of earlier releases make these calls too, so none can be removed. A new one needs a security review."""
    assert names(lambda policy, _: policy.nodes is Nodes.ALL) == {
        "Attachments/Attach",
        "Attachments/KeepAttached",
        "CA/RenewCertificate",
        "Dispatcher/AnnounceRestart",
        "Dispatcher/Beat",
        "Dispatcher/Session",
        "Health/Check",
        "ImageDirectory/AuthorizeRead",
        "ImageDirectory/LocateImage",
        "ImageDirectory/ReportBlobs",
        "Payloads/GetPayload",
        "ServiceImages/Expired",
        "ServiceImages/InUse",
        "Tunnels/ReceiveRequests",
        "Tunnels/SendResponses",
    }
    assert names(lambda policy, _: policy.nodes is Nodes.READERS) == {
        f"Control/{name}" for noun in ("Node", "Service", "Task", "Network") for name in (f"Get{noun}", f"List{noun}s")
    }
    assert names(lambda policy, _: policy.users is Users.ANYONE) == {"Sso/GetLoginSettings", "Sso/Login"}


async def test_a_method_without_a_policy_is_refused_on_the_local_socket(monkeypatch):
    async with access_api() as api:
        clients = api.admin, await api.user(grant("admin"))
        for client in clients:
            await client.cluster.get()
        monkeypatch.delitem(POLICIES, GET_CLUSTER)
        for client in clients:
            error = await expect_error(client.cluster.get())
            assert error.code is Code.PERMISSION_DENIED
            assert "GetCluster has no access policy" in error.message


@pytest.mark.parametrize("role", [NodeRole.WORKER, NodeRole.MANAGER])
@pytest.mark.parametrize("method", ["Control/AddedLater", "Dispatcher/AddedLater", "AddedLater/List"])
async def test_a_method_without_a_policy_is_refused_to_nodes(role, method):
    certificate = {"x509_subject_alternative_name": [spiffe_uri(CertificateSubject("c", "n", role)).encode()]}
    context = SimpleNamespace(auth_context=lambda: certificate, invocation_metadata=tuple)
    async with running_store() as store:
        await put(store, tables.NODES, Node(id="n"))
        authorizer = Authorizer(store, "c", lambda: True, workers_read=True)
        authorizer.authorize(f"{PACKAGE}Health/Check", context)
        with pytest.raises(SwarmError, match="no access policy"):
            authorizer.authorize(PACKAGE + method, context)


def test_a_method_without_a_policy_is_not_forwarded_by_the_gateway(monkeypatch):
    assert GET_CLUSTER in forwarded_methods()
    monkeypatch.delitem(POLICIES, GET_CLUSTER)
    assert GET_CLUSTER not in forwarded_methods()


def test_every_table_has_the_fields_that_its_scope_needs():
    for table in tables.TABLES:
        fields = {field.name: field.type for field in msgspec.structs.fields(table.row)}
        if table.scope is tables.Scope.STACK:
            assert {"name", "labels"} <= set(fields["spec"].__struct_fields__), table.name
            assert {"name", "stack"} <= {index.name for index in table.indexes}, table.name
        elif table.scope is tables.Scope.SERVICE:
            assert "service_id" in fields, table.name


@pytest.fixture
def new_table():
    """Yield the table of configs as if this release had introduced it."""
    object.__setattr__(tables.CONFIGS, "level", features.LEVEL)
    yield tables.CONFIGS
    object.__setattr__(tables.CONFIGS, "level", 0)


async def test_the_api_creates_no_row_that_a_manager_could_not_apply(new_table):
    def create(tx):
        return tx.create(new_table, Config(id="r"))

    async with running_store() as store:
        await put(store, tables.CLUSTERS, Cluster(id="c", feature_level=features.LAST_LEVEL))
        error = await expect_error(GuardedStore(store, (), ()).update(create))
        assert "cannot store configs yet" in error.message
        assert not store.view().all(new_table)
        await put(store, tables.CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        await GuardedStore(store, (), ()).update(create)
