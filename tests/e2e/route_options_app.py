"""The tasks of `test_route_options.py`. `/check` is an auth service, `/socket` echoes, and others show the request."""

import os

from aiohttp import web


async def handle(request):
    if request.path == "/check":
        user = request.headers.get("X-Api-Key")
        return web.Response(headers={"Remote-User": user}) if user else web.Response(status=401)
    if request.path == "/socket":
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        async for message in socket:
            await socket.send_str(message.data)
        return socket
    headers = {name.lower(): value for name, value in request.headers.items()}
    return web.json_response({"path": request.path, "headers": headers, "bytes": len(await request.read())})


if __name__ == "__main__":
    app = web.Application(client_max_size=2**24)
    app.router.add_route("*", "/{path:.*}", handle)
    web.run_app(app, host=os.environ["SWARMPY_NODE_ADDR"], port=int(os.environ["PORT"]), shutdown_timeout=0.1)
