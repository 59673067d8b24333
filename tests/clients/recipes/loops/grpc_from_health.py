"""Spreads calls over all rows of a health URL, whatever their checks say, and prints the answers.

grpc-consul-resolver makes the same list of addresses. Usage: grpc_from_health.py URL
"""

import importlib
import json
import sys
import time
from urllib.request import urlopen

# The environment that checks the types does not have this library.
grpc = importlib.import_module("grpc")

with urlopen(sys.argv[1], timeout=10) as response:
    rows = json.load(response)
addresses = sorted(f"{row['Service']['Address'] or row['Node']['Address']}:{row['Service']['Port']}" for row in rows)
channel = grpc.insecure_channel("ipv4:" + ",".join(addresses), options=[("grpc.lb_policy_name", "round_robin")])

for _ in range(20):
    print(channel.unary_unary("/Site/Name")(b"", timeout=10).decode())
    time.sleep(0.05)
