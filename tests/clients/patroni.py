"""Writes to each PostgreSQL member of a Patroni cluster until SIGINT, then checks what was accepted, for patroni.sh.

    patroni.py DIRECTORY...     the directories of the members' sockets, which also work without a network

Each member gets two kinds of rows: those that wait for the synchronous standby, none of which may be lost, and those that do
not wait. The latter show whether the member accepts writes. The table `written` must exist.
"""

import signal
import sys
import threading
import time

import psycopg2

PAUSE = 0.1  # seconds between two writes
INSERT = "INSERT INTO written VALUES (%s) RETURNING left(pg_walfile_name(pg_current_wal_lsn()), 8)"

stopping = threading.Event()


def connect(directory):
    connection = psycopg2.connect(host=directory, user="postgres", connect_timeout=5)
    connection.autocommit = True
    return connection


class Writer(threading.Thread):
    """Writes one kind of rows to one member. Errors are expected: most members are standbys."""

    def __init__(self, directory, wait):
        super().__init__(daemon=True)
        self.directory, self.wait = directory, wait
        self.acknowledged = []  # identifier, timeline, start and end of each write

    def run(self):
        while not stopping.is_set():
            try:
                self.write(connect(self.directory))
            except psycopg2.Error:
                time.sleep(PAUSE)

    def write(self, connection):
        with connection.cursor() as cursor:
            cursor.execute("SET synchronous_commit = %s", ["on" if self.wait else "local"])
            while not stopping.is_set():
                time.sleep(PAUSE)
                start = time.monotonic()
                row = f"{self.directory} {self.wait} {start}"
                try:
                    cursor.execute(INSERT, [row])
                except psycopg2.errors.ReadOnlySqlTransaction:
                    continue
                # PostgreSQL acknowledges with a warning if it could not wait for the standby.
                if not connection.notices:
                    self.acknowledged.append((row, cursor.fetchone()[0], start, time.monotonic()))
                connection.notices.clear()


def find_overlaps(writers):
    """Returns which members accepted writes at the same time. Each promotion starts a new timeline."""
    terms = {}
    for writer in writers:
        for _, timeline, start, end in writer.acknowledged:
            first_end, last_start = terms.get((writer.directory, timeline), (end, start))
            terms[writer.directory, timeline] = min(first_end, end), max(last_start, start)
    ordered = sorted(terms.items(), key=lambda term: term[1])
    return [
        f"{former[0]} still accepted writes {last - first:.1f} s after {later[0]}"
        for number, (former, (_, last)) in enumerate(ordered)
        for later, (first, _) in ordered[number + 1 :]
        if first < last
    ]


def find_lost(directories, acknowledged):
    """Returns the acknowledged rows that the primary does not have."""
    for directory in directories:
        try:
            with connect(directory).cursor() as cursor:
                cursor.execute("SELECT pg_is_in_recovery()")
                if not cursor.fetchone()[0]:
                    cursor.execute("SELECT * FROM written")
                    return acknowledged - {row for (row,) in cursor}
        except psycopg2.OperationalError:
            continue  # a former primary restarts when it is rewound
    sys.exit("patroni.py: there is no primary")


def main():
    signal.signal(signal.SIGINT, lambda *_: stopping.set())
    directories = sys.argv[1:]
    writers = [Writer(directory, wait) for directory in directories for wait in (True, False)]
    for writer in writers:
        writer.start()
    stopping.wait()
    for writer in writers:
        writer.join(5)
    if overlaps := find_overlaps(writers):
        sys.exit("patroni.py: two members accepted writes: " + ", ".join(overlaps))
    acknowledged = {write[0] for writer in writers if writer.wait for write in writer.acknowledged}
    if lost := find_lost(directories, acknowledged):
        sys.exit(f"patroni.py: {len(lost)} of {len(acknowledged)} acknowledged rows are lost, such as {min(lost)}")
    print(f"patroni: one member at a time accepted writes, and has all {len(acknowledged)} acknowledged rows")


main()
