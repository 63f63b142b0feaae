"""The steps of the demo: their commands and checks."""

from __future__ import annotations

import re
import shlex
import shutil
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

from scripts.cluster import ROOT, Node, blocking_until
from scripts.demo.terminal import DemoError, Terminal, check

PYTHON: Final = Path(sys.executable)
MANAGERS: Final = 3
WORKERS: Final = 2
TIMEOUT_S: Final = 20.0
LOAD_WARM_UP_S: Final = 0.5
SHOP_OFFSET: Final = 10


def shop_port(port: int) -> int:
    """Return the shop's port, derived from the port of the demo's first service."""
    return port + SHOP_OFFSET


def route_ports(port: int) -> tuple[int, int]:
    """Return the HTTP and HTTPS ports for routes, derived from the port of the demo's first service."""
    return port + SHOP_OFFSET + 1, port + SHOP_OFFSET + 2


def can_serve_routes() -> bool:
    return bool(shutil.which("haproxy") and shutil.which("curl"))


class Demo:
    """The steps, in the order in which they are shown."""

    def __init__(self, terminal: Terminal, nodes: list[Node], port: int) -> None:
        self.terminal = terminal
        self.nodes = nodes
        self.port = port

    def form_cluster(self) -> None:
        """Initialize the swarm and join all nodes."""
        first = self.nodes[0]
        self.terminal.narrate("The first node initializes the swarm. Two more join with the manager token ...")
        self.terminal.run(f"swarmpy swarm init --advertise-addr {first.address} --dispatcher-heartbeat 1s")
        self._join("manager", self.nodes[1:MANAGERS])
        self.check_eventually(
            lambda: self.managers() == ["Leader", "Reachable", "Reachable"], "one leader and two followers"
        )
        self.terminal.narrate("... and two with the worker token.")
        self._join("worker", self.nodes[MANAGERS:])
        self.check_eventually(
            lambda: self.terminal.capture("swarmpy node ls").count("Ready") == len(self.nodes),
            f"{len(self.nodes)} nodes are Ready",
        )
        self.terminal.run("swarmpy node ls")
        status = self.terminal.run("swarmpy swarm status")
        check(status.count("voter") == MANAGERS - 1, "every manager is a voter and replicates the leader's log")

    def _join(self, role: str, nodes: list[Node]) -> None:
        token = self.terminal.run(f"swarmpy swarm join-token -q {role}").strip()
        for node in nodes:
            join = f"swarmpy --state-dir {node.state_dir} swarm join --token {{}} {self.nodes[0].address}:2377"
            self.terminal.run(join.format(token), shown=join.format(f"{token[:16]}..."))

    def create_config(self) -> None:
        """Create a config on one manager, and list it on another."""
        self.terminal.narrate("Any manager accepts any command: create a config on one, and list it on another.")
        config_id = self.terminal.run("echo 'greeting = hello' | swarmpy config create -l of=demo greeting -").strip()
        listed = self.terminal.run(f"swarmpy --state-dir {self.nodes[1].state_dir} config ls")
        check(config_id in listed, "the config is visible on the other manager")

    def create_service(self) -> None:
        """Create a replicated service with a published port."""
        self.terminal.narrate(f"Create a service with three replicas, published on port {self.port} of every node.")
        python = shlex.quote(str(PYTHON).removeprefix(f"{ROOT}/"))
        self.terminal.run_interactive(
            f"swarmpy service create --name web --replicas 3 --publish {self.port}:8000,protocol=http "
            f'--process --workdir "$PWD" -- {python} examples/whoami.py'
        )
        listed = self.terminal.run("swarmpy service ps web")
        check(listed.count("Running") >= 3, "three tasks are running")

    def resolve_names(self) -> None:
        """Resolve the service's DNS names."""
        self.terminal.narrate("DNS resolves the service's virtual IP and the addresses of its tasks.")
        server = self.dns_address()
        found = self.terminal.run(f"python examples/lookup.py {server} web.swarm tasks.web.swarm")
        virtual, tasks = (line.split()[1:] for line in found.splitlines())
        check(len(virtual) == 1 and virtual[0].startswith("127."), "web.swarm resolves to one virtual IP")
        check(set(tasks) <= {n.address for n in self.nodes}, "tasks.web.swarm resolves to node addresses")

    def balance_load(self) -> None:
        """Send requests to the published port on several nodes."""
        self.terminal.narrate("Every node serves the published port and balances requests round-robin.")
        for node in (self.nodes[0], self.nodes[1], self.nodes[-1]):
            lines = self.terminal.run(f"python examples/ask.py 12 http://{node.address}:{self.port}/").splitlines()
            round_robin = [len(set(lines[i : i + 3])) == 3 for i in range(0, 12, 3)]
            check(
                len(lines) == 12 and all(round_robin),
                f"12 responses through {node.name}, round-robin across the replicas",
            )

    def kill_replica(self) -> None:
        """Kill a replica."""
        self.terminal.narrate("Kill a replica; the swarm replaces it.")
        rows = self.terminal.capture("swarmpy service ps web --no-trunc --format '{{.ID}} {{.PID}} {{.CurrentState}}'")
        victim, pid = next(row.split()[:2] for row in rows.splitlines() if "Running" in row)
        killed_s = time.monotonic()
        self.terminal.run(f"kill -9 {pid}")
        self.check_eventually(
            lambda: self.replicas("web") == "3/3" and victim not in self.running("web"), "the replica was replaced"
        )
        self.terminal.note(f"took {time.monotonic() - killed_s:.2f} s")
        self.terminal.run("swarmpy service ps web")

    def scale(self) -> None:
        self.terminal.narrate("Scale from three replicas to six.")
        self.terminal.run("swarmpy service scale --detach web=6")
        self.check_eventually(lambda: self.replicas("web") == "6/6", "six replicas are running")

    def kill_leader(self) -> None:
        """Kill the leader's whole node, then restart it."""
        lost, others = self.nodes[0], (self.nodes[1], self.nodes[-1])
        cli = f"swarmpy --state-dir {others[0].state_dir}"
        self.terminal.narrate(
            f"Simulate a power failure on the leader: kill {lost.name} and everything that runs on it."
        )
        check(self.leader(cli) == f"{lost.address}:2377", f"{lost.name} is the leader")
        load = self.terminal.start(f"python examples/load.py 40 {self.urls(others)}")
        try:
            time.sleep(LOAD_WARM_UP_S)
            self.terminal.show_command(f"kill -9 {' '.join(map(str, sorted(lost.processes())))}")
            killed_s = time.monotonic()
            lost.power_off()
            self.check_eventually(
                lambda: self.leader(cli) not in ("", f"{lost.address}:2377"), "another manager was elected leader"
            )
            self.terminal.note(f"took {time.monotonic() - killed_s:.2f} s")
            self.check_eventually(lambda: self.state(cli, lost) == "Down Unreachable", "the node is marked Down")
            self.check_eventually(
                lambda: self.replicas("web", cli) == "6/6", "its replicas were rescheduled on other nodes"
            )
            self.terminal.run(f"{cli} node ls")
        finally:
            counted = self.terminal.finish(load)
        failed = re.search(r"(\d+) failed", counted)
        streams = 2 * len(others)
        check(
            failed is not None and int(failed[1]) <= streams,
            f"at most {streams} requests failed (those in flight to a killed replica)",
        )
        self.terminal.narrate("Restart the node; it rejoins as a follower.")
        lost.start()
        self.terminal.show_command(self.daemon_command(lost))
        self.check_eventually(lambda: self.state(cli, lost) == "Ready Reachable", f"{lost.name} is a manager again")
        self.terminal.run("swarmpy node ls")

    def update(self) -> None:
        """Run a rolling update under load."""
        self.terminal.narrate("Run a rolling update, two replicas at a time, under constant load.")
        load = self.terminal.start(f"python examples/load.py 40 {self.urls(self.nodes)}")
        try:
            time.sleep(LOAD_WARM_UP_S)
            self.terminal.run_interactive("swarmpy service update --env-add VERSION=2 --update-parallelism 2 web")
        finally:
            counted = self.terminal.finish(load)
        check(load.returncode == 0 and ", 0 failed" in counted, "no request failed")
        cli = self.terminal.run(f"python examples/ask.py 6 http://{self.nodes[1].address}:{self.port}/")
        check(cli.count("version 2") == 6, "every replica runs version 2")

    def reject_bad_version(self) -> None:
        """Deploy a version that starts and listens, but fails every request."""
        self.terminal.narrate("Release a version that answers 500. One canary tries it, and the swarm rolls it back.")
        before = set(self.running("web").split())
        update = (
            "swarmpy service update --env-add VERSION=3 --env-add BROKEN=1 "
            "--update-canary 1 --update-canary-weight 5% --update-promote 5m --update-max-errors 2% web"
        )
        load = self.terminal.start(f"python examples/load.py 90 {self.urls(self.nodes[:2])}")
        try:
            printed = self.terminal.run(f"{update} 2>&1", shown=update, status=1)
        finally:
            self.terminal.finish(load)
        check("rolled back to version 2" in printed, "the release was rolled back")
        self.check_eventually(
            lambda: set(self.running("web").split()) == before, "the canary is gone, and no other task was touched"
        )
        self.terminal.run("swarmpy service history web")

    def deploy_stack(self) -> None:
        """Deploy a Compose file whose services find each other by name."""
        self.terminal.narrate("Deploy a stack from a Compose file; its services find each other by name.")
        self.terminal.run_interactive("swarmpy stack deploy -c examples/shop/compose.yaml shop")
        self.terminal.run("swarmpy stack services shop")
        server = self.dns_address()
        self.terminal.run(f"python examples/lookup.py {server} front.shop.swarm api.shop.swarm stock.shop.swarm")
        url = f"http://{self.nodes[2].address}:{shop_port(self.port)}/"
        page = self.terminal.run(f"python examples/fetch.py {url}")
        check("apple" in page and "120" in page, "front called api, and api called stock")

    def serve_https(self) -> None:
        """Add a route, and request it from several nodes."""
        if not can_serve_routes():
            self.terminal.narrate("Skip HTTPS routes: this step needs haproxy and curl.")
            return
        self.terminal.narrate("Serve the first service over HTTPS on every node, with one internal certificate.")
        http_port, https_port = route_ports(self.port)
        root = self.nodes[0].state_dir.parent / "root.pem"
        self.terminal.run(f"swarmpy swarm update --route-http-port {http_port} --route-https-port {https_port}")
        self.terminal.run("swarmpy service update --detach --route-add web.test:8000 --tls internal web")
        self.check_eventually(
            lambda: " valid " in self.terminal.capture("swarmpy route ls"), "the certificate was issued"
        )
        self.terminal.run("swarmpy route ls")
        self.terminal.run(f"swarmpy route ca > {root}")
        for node in (self.nodes[0], self.nodes[-1]):
            page = self.terminal.run(
                f"curl -fs --retry 5 --retry-all-errors --noproxy '*' --cacert {root} "
                f"--resolve web.test:{https_port}:{node.address} https://web.test:{https_port}/"
            )
            check("service: web" in page, f"{node.name} serves https://web.test")

    def finish(self) -> None:
        self.terminal.narrate("Show the service logs, then clean up.")
        printed = self.terminal.run("swarmpy service logs --tail 1 web")
        check("listening on" in printed, "logs are collected from the nodes")
        self.terminal.run("swarmpy stack rm shop")
        self.terminal.run("swarmpy service rm web")
        self.terminal.run("swarmpy config rm greeting")
        self.check_eventually(
            lambda: not self.terminal.capture("swarmpy service ls -q").strip(), "all services are removed"
        )

    def dns_address(self) -> str:
        found = re.search(r"^ *DNS: (\S+)$", self.terminal.capture("swarmpy info"), re.MULTILINE)
        check(found is not None, "the node reports its DNS address")
        assert found is not None, "promised"
        return found[1]

    def replicas(self, service: str, asked: str = "swarmpy") -> str:
        rows = self.terminal.capture(f"{asked} service ls --format '{{{{.Name}}}} {{{{.Replicas}}}}'").splitlines()
        return next((row.split()[1] for row in rows if row.split()[0] == service), "")

    def managers(self) -> list[str]:
        return sorted(self.terminal.capture("swarmpy node ls --format '{{.ManagerStatus}}'").split())

    def state(self, asked: str, node: Node) -> str:
        return self.terminal.capture(
            f"{asked} node ls -f name={node.name} --format '{{{{.Status}}}} {{{{.ManagerStatus}}}}'"
        ).strip()

    def leader(self, asked: str) -> str:
        return self.terminal.capture(f"{asked} swarm status --format '{{{{.LeaderAddr}}}}'").strip()

    def urls(self, nodes: Iterable[Node]) -> str:
        return " ".join(f"http://{node.address}:{self.port}/" for node in nodes)

    @staticmethod
    def daemon_command(node: Node) -> str:
        return f"swarmpyd --state-dir {node.state_dir} --addr {node.address} &"

    def running(self, service: str) -> str:
        return self.terminal.capture(f"swarmpy service ps {service} --no-trunc -q -f desired-state=running")

    def check_eventually(self, condition: Callable[[], bool], what: str) -> None:
        try:
            blocking_until(condition, what=what, deadline_s=TIMEOUT_S)
        except TimeoutError as error:
            raise DemoError(str(error)) from error
        check(True, what)
