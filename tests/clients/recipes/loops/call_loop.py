"""Repeats `call()` of a code block, and prints the time and the answer or error, or the length of a large answer.

Usage: call_loop.py FILE PAUSE_MILLISECONDS
"""

import runpy
import sys
import time

call = runpy.run_path(sys.argv[1])["call"]
while True:
    try:
        answer = call()
    except Exception as error:
        answer = repr(error)
    print("answer", time.time(), f"{len(answer)} bytes" if len(answer) > 10_000 else answer, flush=True)
    time.sleep(int(sys.argv[2]) / 1000)
