"""Two nodes of Vault for migration.py, which store their data through the client agents, and a user of them."""

import json
import threading
import time
import urllib.error
import urllib.request

from harness.machine import spawn


class Vault(threading.Thread):
    """Raises a secret, and creates and revokes tokens and other secrets. Nothing may return to an earlier state."""

    def __init__(self, work, program, agents, token):
        super().__init__(daemon=True)
        self.work, self.program, self.agents, self.consul_token = work, program, agents, token
        self.nodes = [f"http://127.0.0.1:{8200 + 2 * number}" for number in range(len(agents))]
        self.processes, self.root, self.key = [], "", None
        self.version, self.revoked, self.wrong = 0, [], []
        self.lock, self.longest = threading.Lock(), 0.0

    def start_nodes(self):
        for number, (node, agent) in enumerate(zip(self.nodes, self.agents, strict=True)):
            config = {
                "storage": {"consul": {"address": f"{agent}:8500", "token": self.consul_token}},
                "listener": {"tcp": {"address": node.removeprefix("http://"), "tls_disable": True}},
                "api_addr": node,
                "disable_mlock": True,
            }
            path = self.work / f"vault{number}.json"
            path.write_text(json.dumps(config))
            self.processes.append(spawn([self.program, "server", f"-config={path}"], self.work / f"vault{number}.log"))
        if self.key is None:
            keys = self.repeat("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1}, self.nodes[:1])
            self.root, self.key = keys["root_token"], keys["keys"][0]
        for node in self.nodes:
            self.repeat("PUT", "sys/unseal", {"key": self.key}, [node])

    def repeat(self, method, path, body=None, nodes=None, absent=(404,), token=None):
        """Asks one node after the other until one answers. Returns None if there is nothing."""
        started, reason = time.monotonic(), None
        while time.monotonic() < started + 120:
            for node in nodes or self.nodes:
                data = body and json.dumps(body).encode()
                headers = {"X-Vault-Token": token or self.root}
                request = urllib.request.Request(f"{node}/v1/{path}", data, headers, method=method)
                try:
                    with urllib.request.urlopen(request, timeout=20) as answer:
                        return json.loads(answer.read() or "{}")
                except urllib.error.HTTPError as error:
                    reason = f"{error.code} {error.read()}"
                    # A node that is starting has no routes yet.
                    if error.code in absent and "route entry" not in reason:
                        return None
                except OSError as error:
                    reason = error
                finally:
                    self.longest = max(self.longest, time.monotonic() - started)
            time.sleep(0.2)
        self.wrong.append(f"no answer to {path}: {reason}")
        raise SystemExit(f"migration.py: Vault: {self.wrong}")

    def accepts(self, token):
        """Uses the token. A lookup by another one also finds a token that Vault has revoked, but not deleted because
        its storage failed between the two writes."""
        return self.repeat("GET", "auth/token/lookup-self", absent=(403,), token=token)

    def compare(self, numbers):
        found = self.repeat("GET", "secret/counter")
        if (found["data"]["version"] if found else 0) != self.version:
            self.wrong.append(f"the secret is {found}, not at version {self.version}")
        for number in numbers:
            if self.repeat("GET", f"secret/deleted{number}"):
                self.wrong.append(f"deleted secret {number} is back")
            if self.accepts(self.revoked[number]):
                self.wrong.append(f"revoked token {number} is valid")

    def restart_and_compare(self):
        """Returns all differences since the start. The restart empties the caches."""
        with self.lock:
            while self.processes:
                process = self.processes.pop()
                process.terminate()
                process.wait()
            self.start_nodes()
            self.compare(range(len(self.revoked)))
        return self.wrong

    def run(self):
        self.repeat("POST", "sys/mounts/secret", {"type": "kv"})
        tokens = []
        while True:
            with self.lock:
                self.compare(range(len(self.revoked))[-1:])
                self.repeat("PUT", "secret/counter", {"version": self.version + 1})
                self.repeat("PUT", f"secret/deleted{self.version}", {"a": "b"})
                self.version += 1
                tokens.append(self.repeat("POST", "auth/token/create", {"policies": ["default"]})["auth"])
                # Old enough to be in the snapshot, or to have been copied.
                if len(tokens) > 10:
                    token = tokens.pop(0)["client_token"]
                    if not self.accepts(token):
                        self.wrong.append(f"token {len(self.revoked)} is lost before its revocation")
                    self.repeat("DELETE", f"secret/deleted{len(self.revoked)}")
                    self.repeat("POST", "auth/token/revoke", {"token": token})
                    self.revoked.append(token)
            time.sleep(0.3)
