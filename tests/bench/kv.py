#!/usr/bin/env python3
"""Runs the scenarios of the harness itself: key/value requests, watches, idle agents and failures.

    tests/bench/kv.py --system consul --system candidate --only kv_put

`--help` lists the options and the scenarios.
"""

from harness import peers

if __name__ == "__main__":
    peers.main()
