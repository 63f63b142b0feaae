"""The site that the tests of a real HAProxy route, and clients for it."""

import asyncio
import contextlib
import json
import tempfile
from pathlib import Path

import grpc

from swarmpy.model.networking.route import RouteSpec, TlsMode
from tests.support.edge import LOCALHOST, TARGET, EdgeRig, backend, self_signed, trusting

HOST = "shop.test"
CERTIFICATE = self_signed(HOST)
TLS = trusting(CERTIFICATE)
SECURE = RouteSpec(host=HOST, port=TARGET)
HTPASSWD = "ann:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n"  # the password is "secret"


def plain(host=HOST, **options):
    return RouteSpec(host=host, port=TARGET, tls=TlsMode.OFF, **options)


@contextlib.asynccontextmanager
async def new_rig(data_addr=LOCALHOST, *, proxy_protocol=False):
    with tempfile.TemporaryDirectory(prefix="edge $#'") as directory:
        rig = EdgeRig(Path(directory), data_addr, proxy_protocol=proxy_protocol)
        try:
            yield rig
        finally:
            await rig.stop_controller()
            await rig.kill_haproxy()


async def seen_by_task(rig, *args, **options):
    response = await rig.get(*args, **options)
    assert response.status == 200, response
    return json.loads(response.body)


async def curl(rig, path, *options):
    """Return curl's exit status and output for an HTTPS request, for which it prefers HTTP/2."""
    address = f"{HOST}:{rig.https_port}"
    connection = ("-sk", "--noproxy", "*", "--resolve", f"{address}:{LOCALHOST}")
    process = await asyncio.create_subprocess_exec("curl", *connection, *options, f"https://{address}{path}", stdout=-1)
    try:
        output, _ = await process.communicate()
    except asyncio.CancelledError:
        process.kill()
        await process.wait()
        raise
    return process.returncode, output


@contextlib.asynccontextmanager
async def grpc_task(rig, route=SECURE, **backend_fields):
    """Serve `Echo`, and `Fail`, which ends with the status that its message names. Yield a channel to the route."""

    async def echo(requests, _context):
        async for request in requests:
            yield request

    async def fail(request, context):
        await context.abort(grpc.StatusCode[request.decode()])

    server = grpc.aio.server()
    handlers = {"Echo": grpc.stream_stream_rpc_method_handler(echo), "Fail": grpc.unary_unary_rpc_method_handler(fail)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test.Test", handlers),))
    if route.backend_tls:
        own = grpc.ssl_server_credentials([(CERTIFICATE.key_pem, CERTIFICATE.chain_pem)])
        port = server.add_secure_port(f"{LOCALHOST}:0", own)
    else:
        port = server.add_insecure_port(f"{LOCALHOST}:0")
    await server.start()
    await rig.set_backends(backend("rpc", port, **backend_fields))
    await rig.set_routes(route, certificates=[CERTIFICATE])
    credentials = grpc.ssl_channel_credentials(CERTIFICATE.chain_pem)
    options = [("grpc.ssl_target_name_override", HOST)]
    try:
        async with grpc.aio.secure_channel(f"{LOCALHOST}:{rig.https_port}", credentials, options) as channel:
            yield channel
    finally:
        await server.stop(None)
