"""Shortens the periods of the swarm's recurring work, so that a soak sees in minutes what takes months."""

from __future__ import annotations

import contextlib
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Final

import yaml

from scripts.cluster.node import NodeLocation
from scripts.trial.images import EXAMPLE
from scripts.trial.production import CLUSTER, Production
from swarmpy.model.validate.cluster import MIN_CERT_EXPIRY_S
from tests.support.backup_servers import write_certificates
from tests.support.pebble import running

ACME_HOST: Final = "shop.example.com"
ACME_LIFETIME_S: Final = 360
BACKUP_PERIOD_S: Final = 180
LOG_RETENTION_S: Final = 600
"""The log retention. It is longer than a round, so that the check for empty starts still finds the round's logs."""
_BACKUP_KEEP: Final = "10m"
_SCHEDULE: Final = f"*/{BACKUP_PERIOD_S // 60} * * * *"


@contextlib.asynccontextmanager
async def short_periods(production: Production) -> AsyncIterator[None]:
    """Shorten the swarm's periods during the block. The stacks are restored afterwards, unless the block raises."""
    (directory := production.hosts.root / "soak").mkdir()
    policy = (await production.control_host.client.services.get(CLUSTER)).service.spec.backup
    assert policy is not None, "the example backs up the cluster"
    async with _acme_server(directory, production.hosts.storage) as url:
        await production.cli(
            *("swarm", "update", f"--cert-expiry={MIN_CERT_EXPIRY_S:g}s", f"--log-retention={LOG_RETENTION_S}s"),
            *("--task-history-limit=2", "--snapshot-interval=500", f"--acme-directory={url}"),
            *(f"--acme-ca-file={directory}/certificates/ca.crt", "--acme-email=admin@example.com"),
        )
        await _set_backups(production, CLUSTER, _SCHEDULE, _BACKUP_KEEP)
        await _override_shop(production, _write_override(directory))
        yield
        await _override_shop(production)
        await _set_backups(production, CLUSTER, policy.schedule, f"{policy.keep_s:.0f}s")
        await production.cli("swarm", "update", "--acme-email=")


async def _set_backups(production: Production, service: str, schedule: str, keep: str) -> None:
    await production.cli("service", "update", f"--backup-schedule={schedule}", f"--backup-keep={keep}", service)


async def _override_shop(production: Production, *files: Path) -> None:
    production.shop_overrides = files
    await production.deploy_shop(production.shop_image)


def _write_override(directory: Path) -> Path:
    backed_up = {"x-swarmpy": {"backup": {"schedule": _SCHEDULE, "keep": _BACKUP_KEEP}}}
    shop = yaml.safe_load((EXAMPLE / "shop" / "compose.yaml").read_text())
    web = {"x-swarmpy": {"routes": [*shop["services"]["web"]["x-swarmpy"]["routes"], f"{ACME_HOST}:8000"]}}
    path = directory / "shop.yaml"
    path.write_text(json.dumps({"services": {"web": web, "db": backed_up, "redis": backed_up}}))
    return path


@contextlib.asynccontextmanager
async def _acme_server(directory: Path, host: NodeLocation) -> AsyncIterator[str]:
    """Run Pebble, which accepts every challenge without looking up the name. Yield the URL of its directory."""
    write_certificates(directory, host.address)
    address, config = f"{host.address}:14000", directory / "pebble.json"
    settings = {
        "listenAddress": address,
        "certificate": str(directory / "certificates" / "public.crt"),
        "privateKey": str(directory / "certificates" / "private.key"),
        "certificateValidityPeriod": ACME_LIFETIME_S,
    }
    config.write_text(json.dumps({"pebble": settings}))
    command = ("env", "PEBBLE_VA_ALWAYS_VALID=1", "pebble", f"-config={config}", "-dnsserver=127.0.0.1:53")
    async with running((*host.nsenter, *command), directory / "pebble.log"):
        yield f"https://{address}/dir"
