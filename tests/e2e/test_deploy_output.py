"""All that a good and a failed deploy print."""

import json
import re
import sys

import pytest

from tests.support.swarm import Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.slow]

SERVER = """
import http.server, os, sys
if not os.path.exists(os.environ["DATA"]):
    print("starting", flush=True)
    sys.exit(f"cannot open {os.environ['DATA']} with {os.environ['PASSWORD']}")
http.server.HTTPServer(("", int(os.environ["PORT"])), http.server.SimpleHTTPRequestHandler).serve_forever()
"""


async def test_a_good_deploy_ends_with_its_url_and_a_failed_one_gives_its_cause_once(tmp_path):
    async def cli(*args):
        """Return the exit status, and the lines of both streams without those that only break a silence."""
        done = await swarm.manager.cli(*args, check=False)
        out, err = done.out, done.err
        assert "cannot open" not in out
        return done.status, [line for line in out.splitlines() if not line.startswith("[")], err.splitlines()

    async def deploy(data):
        web = {"command": [sys.executable, "-c", SERVER], "environment": {"DATA": data, "PASSWORD": "hunter22"}}
        web |= {"ports": ["8080:80"], "x-swarmpy": {"runtime": "process"}}
        (tmp_path / "compose.yaml").write_text(json.dumps({"services": {"web": web}}))
        return await cli("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "shop")

    async with Swarm(1) as swarm:
        status, (*progress, summary), err = await deploy("/usr")
        assert (status, progress, err) == (0, ["Creating service shop_web", "shop_web: converged"], [])
        assert re.fullmatch(r"Deployed shop in [\d.]+ s: http://\S+:8080", summary)

        status, out, (*error, first, second, serving, next_step) = await deploy("/no/such/file.db")
        assert (status, "shop_web: converged" in out) == (1, False)
        assert error[0].startswith("Error: the deploy of stack shop was rolled back: shop_web: task 1: exited")
        assert (error[-1].startswith("Last lines of shop_web.1 "), str(error).count("exited with code 1")) == (True, 1)
        assert max(map(len, error)) <= 160
        assert sorted((first, second)) == ["  | cannot open /no/such/file.db with <hidden>", "  | starting"]
        assert re.fullmatch(r"shop_web \(\S+\) is up: the previous version \(1\) serves with 1 of 1 task\.", serving)
        assert next_step.startswith("Fix the cause and deploy again")

        assert (await cli("service", "scale", "shop_web=2"))[0] == 0
