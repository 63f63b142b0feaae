"""A fake client, and a dashboard that serves it on a loopback port."""

import asyncio
import re
from contextlib import asynccontextmanager
from types import SimpleNamespace

import aiohttp
from yarl import URL

from swarmpy.client import Changes, Consensus, ConsensusMember, ListedService, SwarmError
from swarmpy.dashboard.server import serve
from swarmpy.model.cluster.node import Node
from swarmpy.model.deploys.stack_deploy import StackDeploy
from swarmpy.model.networking.network import Network
from swarmpy.model.networking.route_status import RouteListing
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.secret import Secret
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.util.clock import SystemClock


def returning(value):
    async def call(*args, **kwargs):
        return value

    return call


class FakeClient:
    """Lists `rows`, and streams what is put into `changes`. An error in the queue ends the watch."""

    def __init__(self, *rows):
        self.rows = list(rows)
        self.has_node = True
        self.revision = 1
        self.leader_id = self.term = self.applied_index = 1
        self.changes = asyncio.Queue()
        self.tasks = SimpleNamespace(snapshot=self._snapshot)
        self.services = SimpleNamespace(list=self._services, explain=returning(()), history=returning(()))
        self.nodes, self.networks, self.configs, self.secrets = map(self._table, (Node, Network, Config, Secret))
        self.cluster = SimpleNamespace(consensus=self._consensus, issues=returning([]))
        self.stats = SimpleNamespace(**dict.fromkeys(("services", "nodes", "tasks", "history"), returning([])))
        self.routes = SimpleNamespace(list=returning(RouteListing()))
        self.operations = SimpleNamespace(list=returning([]))
        self.deploys = self._table(StackDeploy)
        self.recent_events = returning(([], 1))

    def _of(self, kind):
        return [row for row in self.rows if isinstance(row, kind)]

    def _table(self, kind):
        async def list_rows(*args):
            return self._of(kind)

        return SimpleNamespace(list=list_rows)

    async def _snapshot(self):
        return self._of(Task), self.revision

    async def _services(self):
        return [ListedService(service=row) for row in self._of(Service)]

    async def _consensus(self, timeout_s):
        members = tuple(ConsensusMember(1, node.id, addr=node.addr, voter=True) for node in self._of(Node))
        log = (0, 0, 0, self.applied_index, 0, 0, 0)
        return Consensus("", 1, "leader", self.term, self.leader_id, "", *log, "", 7, "", members)

    async def watch(self, kinds, since):
        yield Changes(revision=since)
        while not isinstance(batch := await self.changes.get(), SwarmError):
            yield batch
        raise batch


@asynccontextmanager
async def dashboard(client, *, signed_in=True, clock=None, **options):
    """Yield an HTTP session for the dashboard, its origin, and the function that makes login links."""
    key = ""

    async def add_key(request, handler):
        request.url = request.url.update_query(key)
        return await handler(request)

    async with serve(client, clock or SystemClock(), port=0, name="test", **options) as new_link:
        origin = str(URL(new_link()).origin())
        cookies = aiohttp.CookieJar(unsafe=True)
        async with aiohttp.ClientSession(origin, cookie_jar=cookies, middlewares=[add_key]) as http:
            if signed_in:
                async with http.get(new_link(), allow_redirects=False) as response:
                    key = URL(response.headers["Location"]).fragment
            yield http, origin, new_link


async def status(request):
    async with request as response:
        return response.status


def reviewed(panel):
    """Return the form field with which a browser confirms a panel."""
    return {"reviewed": re.search(r'name="reviewed" value="(\w+)"', panel)[1]}


async def post(http, origin, action, form):
    async with http.post(f"/actions/{action}", data=form, headers={"Origin": origin}) as response:
        return await response.json()
