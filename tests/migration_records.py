"""An application for migration.py that changes and deletes records of every kind, and knows what was acknowledged."""

import base64
import http.client
import random
import threading
import time

ERRORS = (OSError, ValueError, http.client.HTTPException)

# Records of each kind.
NAMES = 4


class Kind:
    """Records that are found in a list. Each one contains `NAME=VERSION` in a text."""

    def __init__(self, listed, text, body, path, id_field="ID", create="PUT"):
        self.listed, self.text, self.body = listed, text, body
        self.path, self.id_field, self.create = path, id_field, create

    def find(self, api, name):
        status, _ = api.request("GET", self.listed)
        records = [] if status == 404 else api.get(self.listed) or []
        return next((it for it in records if (self.text(it) or "").startswith(f"{name}=")), None)

    def read(self, api, name):
        record = self.find(api, name)
        return record and self.text(record)

    def write(self, api, name, text):
        record = self.find(api, name)
        if text is None:
            return record and api.send("DELETE", f"{self.path}/{record[self.id_field]}")
        if record:
            return api.send("PUT", f"{self.path}/{record[self.id_field]}", self.body(name, text))
        return api.send(self.create, self.path, self.body(name, text))


class Keys(Kind):
    def __init__(self):
        super().__init__("kv/records/?recurse", lambda it: base64.b64decode(it["Value"]).decode(), None, None)

    def write(self, api, name, text):
        api.send("PUT" if text else "DELETE", f"kv/records/{name}", text)


class Entries(Kind):
    def __init__(self):
        super().__init__("config/service-defaults", lambda it: it.get("ExternalSNI"), None, None)

    def write(self, api, name, text):
        if text is None:
            return api.send("DELETE", f"config/service-defaults/{name}")
        return api.send("PUT", "config", {"Kind": "service-defaults", "Name": name, "ExternalSNI": text})


class ExternalServices(Kind):
    def __init__(self):
        super().__init__("catalog/service/records", lambda it: it["ServiceTags"][0], None, None)

    def write(self, api, name, text):
        if text is None:
            return api.send("PUT", "catalog/deregister", {"Node": name})
        service, check = {"Service": "records", "Tags": [text]}, {"Name": "up", "Status": "passing", "Notes": text}
        return api.send(
            "PUT", "catalog/register", {"Node": name, "Address": "10.9.9.8", "Service": service, "Check": check}
        )


def kinds(public_key):
    def description(record):
        return record.get("Description")

    def named(name, text):
        return {"Name": name, "Description": text}

    def method(name, text):
        return named(name, text) | {"Type": "jwt", "Config": {"JWTValidationPubKeys": [public_key]}}

    def rule(name, text):
        return {"Description": text, "AuthMethod": "fixed", "BindType": "service", "BindName": name}

    def token(_, text):
        return {"Description": text, "Policies": [{"Name": "reader"}]}

    def intention(name, text):
        return {"SourceName": name, "DestinationName": "records", "Action": "deny", "Description": text}

    def query(name, text):
        return {"Name": name, "Service": {"Service": "web", "Tags": [text]}}

    def first_tag(record):
        return (record["Service"]["Tags"] or [""])[0]

    return method, {
        "key": Keys(),
        "entry": Entries(),
        "external": ExternalServices(),
        "policy": Kind("acl/policies", description, named, "acl/policy"),
        "role": Kind("acl/roles", description, named, "acl/role"),
        "method": Kind("acl/auth-methods", description, method, "acl/auth-method", "Name"),
        "rule": Kind("acl/binding-rules", description, rule, "acl/binding-rule"),
        "token": Kind("acl/tokens", description, token, "acl/token", "AccessorID"),
        "intention": Kind("connect/intentions", description, intention, "connect/intentions", create="POST"),
        "query": Kind("query", first_tag, query, "query", create="POST"),
    }


class Changer(threading.Thread):
    """Repeats each change until it is acknowledged. Before the next one, the record must still be the same."""

    def __init__(self, api, public_key, seed):
        super().__init__(daemon=True)
        method, self.kinds = kinds(public_key)
        api.send("PUT", "acl/auth-method", method("fixed", ""))
        self.api, self.random = api, random.Random(seed)
        self.model = {(kind, f"{kind}{number}"): None for kind in self.kinds for number in range(NAMES)}
        self.changes, self.wrong, self.error, self.lock = 0, [], None, threading.Lock()

    def repeat(self, request, *arguments):
        while True:
            try:
                return request(self.api, *arguments)
            except ERRORS as error:
                self.error = error
                time.sleep(0.05)

    def compare(self, kind, name):
        found = self.repeat(self.kinds[kind].read, name)
        if found != self.model[kind, name]:
            self.wrong.append(f"{kind} {name} is {found}, not {self.model[kind, name]}")

    def compare_all(self):
        """Returns all differences since the start."""
        with self.lock:
            for kind, name in self.model:
                self.compare(kind, name)
        return self.wrong

    def run(self):
        while True:
            with self.lock:
                kind, name = self.random.choice(list(self.model))
                self.compare(kind, name)
                text = f"{name}={self.changes}" if self.random.random() < 0.6 else None
                self.repeat(self.kinds[kind].write, name, text)
                self.model[kind, name] = text
                self.changes += 1
            time.sleep(self.random.uniform(0, 0.1))
