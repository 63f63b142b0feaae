"""The check of whether users other than admins may deploy a stack."""

from __future__ import annotations

from itertools import chain

from swarmpy.manager.store.tables import SSO_ISSUERS, TOKENS, USERS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Role


def has_deployer(view: StoreView, stack: str) -> bool:
    """Return whether a user, a token or a single sign-on rule has the deployer role on a stack."""
    grants = chain(
        (grant for user in view.all(USERS) for grant in user.grants),
        (rule.grant for issuer in view.all(SSO_ISSUERS) for rule in issuer.spec.rules),
        (grant for token in view.all(TOKENS) for grant in token.grants),
    )
    return any(grant.role is Role.DEPLOYER and grant.covers(stack) for grant in grants)
