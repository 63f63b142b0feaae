"""A site in one process. `/page` needs the database, and every other path is static."""

import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psycopg2


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        try:
            if self.path == "/page":
                psycopg2.connect(host="db", user="postgres", connect_timeout=2).close()
            self.send_response(200)
        except psycopg2.OperationalError:
            self.send_response(503)
        self.send_header("Content-Length", "0")
        self.end_headers()


class Server(ThreadingHTTPServer):
    request_queue_size = 2048  # as in production servers, so that a hung process still accepts connections


Server(("", int(os.environ.get("PORT", "8000"))), Handler).serve_forever()
