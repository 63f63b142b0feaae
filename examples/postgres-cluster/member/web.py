"""Requests to the HTTP APIs of etcd, Patroni and the other members."""

import json
from http.client import HTTPConnection, HTTPException
from typing import Any


def request(host: str, port: int, path: str, body: object = None, timeout_s: float = 3.0) -> tuple[int, Any]:
    """Send a GET, or a POST if there is a `body`. Return the response's status and JSON, or raise OSError."""
    connection = HTTPConnection(host, port, timeout=timeout_s)
    try:
        connection.request("GET" if body is None else "POST", path, None if body is None else json.dumps(body))
        response = connection.getresponse()
        return response.status, json.loads(response.read() or "{}")
    except (HTTPException, ValueError) as error:
        raise OSError(f"{host}:{port}{path}: {error!r}") from error
    finally:
        connection.close()


def call(host: str, port: int, path: str, body: object = None) -> Any:
    """Return the JSON of a successful response, or raise OSError."""
    status, content = request(host, port, path, body)
    if status != 200:
        raise OSError(f"{host}:{port}{path}: status {status}: {content}")
    return content
