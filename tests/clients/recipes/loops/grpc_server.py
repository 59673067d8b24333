"""Answers each call after a delay: grpc_server.py ADDRESS ANSWER_FILE DELAY"""

import importlib
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

# The environment that checks the types does not have this library.
grpc = importlib.import_module("grpc")

address, answer_file, delay = sys.argv[1:]
answer = Path(answer_file).read_bytes()


def respond(_request: bytes, _context: object) -> bytes:
    time.sleep(float(delay))
    return answer


methods = {"Name": grpc.unary_unary_rpc_method_handler(respond)}
server = grpc.server(ThreadPoolExecutor(20))
server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("Site", methods)])
server.add_insecure_port(address)
server.start()
server.wait_for_termination()
