"""Answers each request after a delay: http_server.py PORT ANSWER_FILE DELAY"""

import sys
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

port, answer_file, delay = sys.argv[1:]
answer = Path(answer_file).read_bytes()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_GET(self) -> None:
        time.sleep(float(delay))
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.send_header("Content-Length", str(len(answer)))
        # The headers get a packet of their own, so that the test can drop only the body.
        self.end_headers()
        self.wfile.write(answer)

    do_POST = do_GET


class Server(ThreadingHTTPServer):
    request_queue_size = 100


Server(("", int(port)), Handler).serve_forever()
