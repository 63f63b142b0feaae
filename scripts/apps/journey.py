"""Follows the guide's page on moving a whole server, with a real proxy and CA, while a client writes to each site."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
import shutil
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from scripts.apps.adoptions import AdoptionSuite, Host
from scripts.apps.images import DATA, IMAGES, MIGRATING_APP, Image
from scripts.apps.layers import Layer
from scripts.apps.machines import LAPTOP
from scripts.apps.probes import key_name, keys_in
from scripts.apps.shell import Shell
from scripts.cluster import until
from scripts.trial.deployment import CommandError
from tests.support.backup_servers import write_certificates
from tests.support.pages import Command, blocks
from tests.support.pebble import running

CASES: Final = ("traefik", "caddy", "nginx", "abandoned")
MAX_DOWNTIME_S: Final = 60.0
_PAGE: Final = "docs/guide/whole-server.md"
_SITES: Final = ("blog", "shop")
_WRITE_INTERVAL_S: Final = 0.25
_MIN_GAP_S: Final = 2.0
"""If the gap between two acknowledged writes is longer than this, the whole gap counts as downtime."""
_ACME_PORT: Final = 14000
_ROOTS_PORT: Final = 15000
_DNS: Final = "127.0.0.1:8053"
_PROXY_FILES: Final = """
cp certificates/ca.crt proxy; mkdir proxy/certificates; cd proxy/certificates
openssl req -x509 -nodes -newkey rsa:2048 -subj /CN=sites -addext "subjectAltName=$1" -keyout sites.key -out sites.crt
cat sites.crt >> ../../roots.pem
cd ..; git init; git add .; git -c user.name=user -c user.email=user@laptop.invalid commit -m Start
"""
"""Gives Traefik and Caddy the root of the CA's server, and nginx a certificate of its own that the client trusts."""
_BASE: Final = IMAGES[0].layer
_PROXIES: Final = {
    "traefik": Image("traefik", "v3", Layer("traefik", _BASE, conda="traefik"), "traefik", ports="80"),
    "caddy": Image(
        "caddy",
        "2",
        Layer("caddy", _BASE, conda="caddy"),
        "caddy run --config /etc/caddy/Caddyfile --adapter caddyfile",
        ports="80 443 2019",
        environment="XDG_DATA_HOME=/data XDG_CONFIG_HOME=/config",
    ),
}


@dataclass
class JourneySuite(AdoptionSuite):
    """The journey behind each proxy, and the adoptions whose client never returns. Run it inside `isolated_run`."""

    cases: Sequence[str] = CASES

    async def _run_cases(self) -> None:
        for case in self.cases:
            if case == "abandoned":
                await self._abandon()
                continue
            async with self._host(case) as host:
                journey = _Journey(host, case)
                try:
                    await journey.run()
                except (CommandError, TimeoutError, AssertionError) as error:
                    self._failures.append(f"{case}: {error}")
                    await journey.describe()
            for site in journey.sites:
                gaps = " + ".join(f"{gap_s:.0f}" for gap_s in site.gaps_s)
                self._rows[f"{site.name} behind {case}"] = f"{len(site.stored)} | {site.lost} | {gaps}"
                if site.lost or sum(site.gaps_s) > MAX_DOWNTIME_S:
                    self._failures.append(f"{case}: {site.name} lost {site.lost} writes, and was down for {gaps} s")


class _Site:
    """A client of one site, which accepts only valid certificates."""

    def __init__(self, name: str, shell: Shell, address: str) -> None:
        self.name, self._shell, self._address = name, shell, address
        self._keys = map(key_name, itertools.count())
        self.stored: set[str] = set()
        self.gaps_s: list[float] = []
        self.lost = 0

    async def _request(self, method: str, path: str) -> str:
        host = f"{self.name}.example.com"
        options = ("--max-time", "5", "--cacert", "roots.pem", "--resolve", f"{host}:443:{self._address}")
        return await self._shell.run("curl", "-fsS", "-X", method, *options, f"https://{host}{path}", quiet=True)

    async def write(self) -> bool:
        key = next(self._keys)
        try:
            await self._request("POST", f"/notes/{key}")
        except CommandError:
            return False
        self.stored.add(key)
        return True

    async def keep_writing(self, has_ended: asyncio.Event) -> None:
        written_s = time.monotonic()
        while True:
            if await self.write():
                if (gap_s := time.monotonic() - written_s) > _MIN_GAP_S:
                    self.gaps_s.append(gap_s)
                    self._shell.note(f"{self.name} was down for {gap_s:.1f} s")
                written_s = time.monotonic()
                if has_ended.is_set():
                    break
            await asyncio.sleep(_WRITE_INTERVAL_S)
        self.lost = len(self.stored - keys_in(await self._request("GET", "/notes")))


class _Journey:
    """The server from the guide. Behind nginx, the sites are adopted side by side, as suggested for many sites."""

    def __init__(self, host: Host, proxy: str) -> None:
        self._host, self._proxy, site = host, proxy, host.swarm.site
        transcript = site.output / "journey.txt"
        self._laptop = replace(host.swarm.shells["laptop"], directory=site.home / "projects", transcript=transcript)
        docker = host.compose.shells["laptop"]
        environ = {**docker.environ, "DOCKER_SOCKET": str(host.daemon.socket)}
        self._server = replace(docker, environ=environ, directory=host.projects, transcript=transcript)
        self._address, self._ca_address = site.network.address(1), site.network.address(LAPTOP)
        self._directory_url = f"https://{self._ca_address}:{_ACME_PORT}/dir"
        self.sites = [_Site(name, self._laptop, self._address) for name in _SITES]

    async def run(self) -> None:
        self._laptop.directory.mkdir()
        refusal, prepare, adopt, add_routes, switch, leave = (
            block.commands() for block in blocks(_PAGE) if block.language == "console"
        )
        async with self._running_ca():
            await self._start_compose()
            async with self._under_load():
                output = await self._type(replace(refusal[0], text=f"! {refusal[0].text}"))
                printed = [line.strip() for line in output.splitlines() if line.startswith("  swarmpy ")]
                if printed != [command.text for command in (*prepare, *adopt)]:
                    raise CommandError(f"the refusal has other commands than the page: {printed}")
                for command in prepare:
                    await self._type(command)
                if self._proxy == "nginx":
                    await asyncio.gather(*map(self._type, adopt[:-1]))
                for command in adopt[-1:] if self._proxy == "nginx" else adopt:
                    await self._type(command)
                await self._add_routes(add_routes, switch[-1])
                await self._type(switch[0])
                for command in switch[1:]:
                    await until(partial(self._passes, command), what=f"`{command.text}` passes")
                if running_ids := await self._server.run("sh", "-c", leave[0].text):
                    raise CommandError(f"Docker still runs {running_ids}")
                await asyncio.to_thread(self._host.daemon.stop)

    async def describe(self) -> None:
        for stack in (*_SITES, "proxy"):
            with contextlib.suppress(CommandError):  # the transcript has the error
                await self._host.swarm.describe(replace(self._laptop, directory=self._laptop.directory / stack))
            with contextlib.suppress(CommandError):
                await self._host.compose.describe(replace(self._server, directory=self._server.directory / stack))

    async def _add_routes(self, deploys: Sequence[Command], explain: Command) -> None:
        for name, deploy in zip(_SITES, deploys, strict=True):
            file = self._laptop.directory / name / "compose.yaml"
            route = f'    x-swarmpy: {{routes: ["{name}.example.com:8000"]}}\n'
            file.write_text(file.read_text().replace("    labels:", f"{route}    labels:"))
            if f"in use by service proxy_{self._proxy}" not in await self._type(deploy):
                raise CommandError(f"`{deploy.text}` does not name the holder of the ports")
        if await self._passes(explain):
            raise CommandError(f"`{explain.text}` passes while the proxy has the ports")

    async def _type(self, command: Command) -> str:
        """Run a command on the laptop, where the sites' names resolve to the server."""
        script = f"mount --bind hosts /etc/hosts && {command.text}"
        return await self._laptop.run("unshare", "--mount", "sh", "-c", script)

    async def _passes(self, command: Command) -> bool:
        with contextlib.suppress(CommandError):
            await self._type(command)
            return True
        return False

    @contextlib.asynccontextmanager
    async def _running_ca(self) -> AsyncIterator[None]:
        """Run Pebble on the laptop, for the swarm and for the proxy. It resolves every name to the server."""
        laptop, files = self._laptop, self._laptop.directory / "certificates"
        write_certificates(laptop.directory, self._ca_address)
        config = {
            "listenAddress": f":{_ACME_PORT}",
            "managementListenAddress": f":{_ROOTS_PORT}",
            "certificate": str(files / "public.crt"),
            "privateKey": str(files / "private.key"),
            "httpPort": 80,
            "tlsPort": 443,
        }
        (files / "pebble.json").write_text(json.dumps({"pebble": config}))
        names = " ".join(f"{name}.example.com" for name in _SITES)
        (laptop.directory / "hosts").write_text(f"127.0.0.1 localhost\n{self._address} {names}\n")
        dns = (
            f"-defaultIPv4={self._address}",
            "-defaultIPv6=",
            f"-dns01={_DNS}",
            "-http01=",
            "-https01=",
            "-tlsalpn01=",
        )
        async with contextlib.AsyncExitStack() as stack:
            for command in (
                ("pebble-challtestsrv", *dns),
                ("pebble", f"-config={files}/pebble.json", f"-dnsserver={_DNS}"),
            ):
                log = laptop.transcript.with_name(f"{command[0]}.log")
                await stack.enter_async_context(running((*laptop.location.nsenter, *command), log))
            download = ("--retry", "30", "--retry-connrefused", "--cacert", f"{files}/ca.crt", "-o", "roots.pem")
            await laptop.run("curl", "-fsS", *download, f"https://{self._ca_address}:{_ROOTS_PORT}/roots/0")
            acme = (f"--acme-directory={self._directory_url}", f"--acme-ca-file={files}/ca.crt")
            await laptop.run("swarmpy", "swarm", "update", *acme, "--acme-email=ops@example.com")
            yield

    async def _start_compose(self) -> None:
        laptop, registry = self._laptop, self._host.swarm.site.registry
        registry.publish(MIGRATING_APP, "1", build_number=1)
        if (image := _PROXIES.get(self._proxy)) is not None:
            registry.publish(image, image.tags, build_number=1)
        for name, source in (*((name, name) for name in _SITES), ("proxy", self._proxy)):
            shutil.copytree(DATA / "journey" / source, laptop.directory / name)
        (laptop.directory / "proxy/.env").write_text(f"ACME_DIRECTORY={self._directory_url}\n")
        names = ",".join(f"DNS:{name}.example.com" for name in _SITES)
        await laptop.run("sh", "-ec", _PROXY_FILES, "sh", names, quiet=True)
        await self._server.run("docker", "network", "create", "web")
        for name in (*_SITES, "proxy"):
            shutil.copytree(laptop.directory / name, self._server.directory / name)
            await self._host.compose.deploy(replace(self._server, directory=self._server.directory / name))
        for site in self.sites:
            await until(site.write, what=f"{site.name} serves under Compose")

    @contextlib.asynccontextmanager
    async def _under_load(self) -> AsyncIterator[None]:
        has_ended = asyncio.Event()
        writers = [asyncio.ensure_future(site.keep_writing(has_ended)) for site in self.sites]
        try:
            yield
            has_ended.set()
            await asyncio.wait_for(asyncio.gather(*writers), MAX_DOWNTIME_S)
        finally:
            for writer in writers:
                writer.cancel()
            await asyncio.gather(*writers, return_exceptions=True)
