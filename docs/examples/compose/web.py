"""The shop: POST /orders stores an order, GET /orders lists the orders, and GET /health tests the database."""

import json
import os
import socket
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import Request, urlopen

import psycopg

AGENT = f"http://{os.environ['AGENT']}:8500/v1"


def register() -> None:
    """Registers this container as an instance of web. Its address can change with every start."""
    name = socket.gethostname()
    check = {"TCP": f"{name}:8080", "Interval": "1s", "Timeout": "1s"}
    service = {"Name": "web", "Address": socket.gethostbyname(name), "Port": 8080, "Check": check}
    request = Request(f"{AGENT}/agent/service/register", json.dumps(service).encode(), method="PUT")
    while True:
        try:
            urlopen(request, timeout=5).close()
            return
        except OSError as error:
            print(f"registration failed, retrying: {error}")
            time.sleep(1)


def query(statement: str, *values: str) -> str:
    """Runs a statement on the primary, commits it, and returns one line for each row."""
    # Only the primary passes the check of postgres. The failover policy finds it in any datacenter.
    with urlopen(f"{AGENT}/health/service/postgres?passing&stale", timeout=2) as response:
        hosts = [instance["Service"]["Address"] for instance in json.load(response)]
    if not hosts:
        raise ConnectionError("no instance of postgres is the primary")
    with psycopg.connect(host=hosts[0], user="postgres", connect_timeout=2, target_session_attrs="primary") as database:
        return "".join(f"{row[0]}\n" for row in database.execute(statement, values))


class Shop(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if self.path == "/orders":
            self.answer("SELECT item FROM orders ORDER BY id")
        elif self.path == "/health":
            self.answer("SELECT 'healthy'")
        else:
            self.send_error(404)

    def do_POST(self) -> None:
        if self.path == "/orders":
            item = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
            self.answer("INSERT INTO orders (item) VALUES (%s) RETURNING 'stored ' || item", item)
        else:
            self.send_error(404)

    def answer(self, statement: str, *values: str) -> None:
        try:
            status, text = 200, query(statement, *values)
        except (OSError, psycopg.Error) as error:
            status, text = 503, f"database unavailable: {error}\n"
        if self.command == "POST":
            print(text, end="")
        # The balancer may have given up on this request.
        with suppress(ConnectionError):
            self.send_response_only(status)
            self.send_header("Content-Length", str(len(text.encode())))
            self.end_headers()
            self.wfile.write(text.encode())


register()
ThreadingHTTPServer(("", 8080), Shop).serve_forever()
