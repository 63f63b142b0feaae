"""Every RPC has an access rule, and every table an owner."""

import importlib
import pkgutil

from swarmpy.api import v1
from swarmpy.manager.access import rules, stacks, visibility
from swarmpy.manager.store import tables

METHODS = {
    f"/{service.full_name}/{method.name}"
    for module in pkgutil.iter_modules(v1.__path__)
    if module.name.endswith("_pb2")
    for service in importlib.import_module(f"{v1.__name__}.{module.name}").DESCRIPTOR.services_by_name.values()
    for method in service.methods
}
ADMIN_TABLES = {
    "attachments",
    "alert_receivers",
    "alerts",
    "certificates",
    "issuer_keys",
    "join_tokens",
    "users",
    "sso_issuers",
}
TABLES_WITH_OWN_CHECK = {"payloads", "volume_claims", "deploy_records", "tokens"}


def test_every_method_has_a_rule():
    ruled_as_a_whole = rules.INTERNAL_SERVICES | rules.NODE_API_SERVICES
    missing = {method for method in METHODS - set(rules.RULES) if rules.service_of(method) not in ruled_as_a_whole}
    assert not missing, "add them to manager/access/rules.py"


def test_every_rule_has_a_method():
    assert set(rules.RULES) <= METHODS
    assert {rules.service_of(method) for method in METHODS} >= rules.INTERNAL_SERVICES | rules.NODE_API_SERVICES


def test_a_method_without_a_rule_needs_an_admin():
    assert rules.rule_for("/swarmpy.api.v1.Control/AddedLater").role == "admin"


def test_every_table_is_classified():
    classified = {*stacks.LABELED_TABLES, *stacks.SERVICE_ID_OF, *visibility.PUBLIC_TABLES}
    others = {table.name for table in tables.TABLES if table not in classified and not table.name.startswith("audit")}
    assert others == ADMIN_TABLES | TABLES_WITH_OWN_CHECK, "see manager/access/stacks.py"
