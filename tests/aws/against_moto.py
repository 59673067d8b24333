#!/usr/bin/env python3
"""Tests auto-join and snapshots against moto, which verifies the signatures, and a stand-in for the metadata service.

    make aws-test

All processes get an environment of their own, in which every endpoint of AWS is on this machine.
"""

import importlib
import json
import logging
import os
import subprocess
import sys
import tempfile
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

from harness.cluster import until
from harness.programs import await_output, run_agent
from harness.systems import Node

REGION = "eu-west-1"
TIMEOUT_SECONDS = 60
NETWORK = f"127.47.{os.getpid() % 250}"
METADATA = {"placement/region": REGION, "iam/security-credentials/": "agent"}


class MetadataService(BaseHTTPRequestHandler):
    """Requires a token, like version 2 of the real one."""

    def do_PUT(self) -> None:
        self.reply("session" if self.headers["x-aws-ec2-metadata-token-ttl-seconds"] else None)

    def do_GET(self) -> None:
        has_token = self.headers["x-aws-ec2-metadata-token"] == "session"
        self.reply(METADATA.get(self.path.removeprefix("/latest/meta-data/")) if has_token else None)

    def reply(self, body: str | None) -> None:
        self.send_response_only(200 if body else 401)
        self.end_headers()
        self.wfile.write((body or "").encode())


def client(service: str) -> Any:  # noqa: ANN401 (boto3 creates its classes at run time)
    keys = {"aws_access_key_id": "setup", "aws_secret_access_key": "setup"}
    endpoint = os.environ["AWS_ENDPOINT_URL"]
    return importlib.import_module("boto3").client(service, region_name=REGION, endpoint_url=endpoint, **keys)


def start_services(home: str) -> None:
    metadata = ThreadingHTTPServer(("127.0.0.1", 0), MetadataService)
    threading.Thread(target=metadata.serve_forever, daemon=True).start()
    os.environ.clear()
    os.environ.update(HOME=home, MOTO_EC2_LOAD_DEFAULT_AMIS="false")
    os.environ["AWS_EC2_METADATA_SERVICE_ENDPOINT"] = f"http://127.0.0.1:{metadata.server_port}"
    logging.getLogger("werkzeug").setLevel(logging.ERROR)
    moto = importlib.import_module("moto.server").ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    moto.start()
    os.environ["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{moto.get_host_and_port()[1]}"


def verify_signatures(*, enabled: bool) -> None:
    vars(importlib.import_module("moto.settings"))["INITIAL_NO_AUTH_ACTION_COUNT"] = 0 if enabled else float("inf")


def create_account() -> list[str]:
    """Creates instances, a bucket and the role. Returns the secrets of the role."""
    ec2 = client("ec2")
    vpc = ec2.create_vpc(CidrBlock=f"{NETWORK}.0/24")["Vpc"]["VpcId"]
    subnet = ec2.create_subnet(VpcId=vpc, CidrBlock=f"{NETWORK}.0/24")["Subnet"]["SubnetId"]
    for host, role in [(11, "dc1 server"), (21, "other"), (22, "dc1 server")]:
        tags = [{"ResourceType": "instance", "Tags": [{"Key": "role", "Value": role}]}]
        place = {"SubnetId": subnet, "PrivateIpAddress": f"{NETWORK}.{host}"}
        last = ec2.run_instances(ImageId="ami-1", MinCount=1, MaxCount=1, TagSpecifications=tags, **place)
    ec2.stop_instances(InstanceIds=[last["Instances"][0]["InstanceId"]])
    client("s3").create_bucket(Bucket="backups", CreateBucketConfiguration={"LocationConstraint": REGION})
    allowed = {"Effect": "Allow", "Action": ["ec2:DescribeInstances", "s3:*"], "Resource": "*"}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [allowed]})
    arn = client("iam").create_role(RoleName="agent", AssumeRolePolicyDocument="{}")["Role"]["Arn"]
    client("iam").put_role_policy(RoleName="agent", PolicyName="agent", PolicyDocument=policy)
    keys = client("sts").assume_role(RoleArn=arn, RoleSessionName="instance")["Credentials"]
    METADATA["iam/security-credentials/agent"] = json.dumps({**keys, "Token": keys["SessionToken"]}, default=str)
    return [keys["AccessKeyId"], keys["SecretAccessKey"], keys["SessionToken"]]


def main(stack: ExitStack) -> None:
    binary = Path(sys.argv[1]).resolve()
    work = stack.enter_context(tempfile.TemporaryDirectory())
    start_services(work)
    key, secret, token = create_account()
    verify_signatures(enabled=True)
    os.environ["CONSUL_HTTP_ADDR"] = f"{NETWORK}.11:8500"
    os.environ["CAUSEWAY_SHARED_SECRET"] = subprocess.check_output([binary, "keygen"], text=True)
    source = 'provider=aws tag_key=role tag_value="dc1 server"'
    wrong_key = f"access_key_id={key} secret_access_key={secret}x session_token={token}"
    nodes: list[Node] = []
    for host, dc, is_server, flags in [
        (11, "dc1", True, ["-bootstrap"]),
        (12, "dc1", False, ["-retry-join", source]),
        (13, "dc2", True, ["-bootstrap", "-retry-join-wan", source]),
        (14, "dc1", False, ["-retry-join", f"{source} {wrong_key}"]),
    ]:
        node = Node(f"n{host}", dc, f"{NETWORK}.{host}", is_server, Path(work, str(host)))
        stack.enter_context(run_agent(binary, node, "-log-level=debug", *flags))
        nodes.append(node)

    def causeway(command: str) -> subprocess.CompletedProcess[str]:
        return subprocess.run([binary, *command.split()], capture_output=True, text=True, check=False)

    def logs() -> str:
        return "".join(node.log.read_text() for node in nodes)

    try:
        await_output(causeway, "catalog nodes", "n12", TIMEOUT_SECONDS, interval=0.3)
        await_output(causeway, "catalog datacenters", "dc2", TIMEOUT_SECONDS, interval=0.3)
        until(lambda: f'found=["{NETWORK}.11"]' in logs(), TIMEOUT_SECONDS, 0.3, "the address of the server in a log")
        until(lambda: "AuthFailure" in logs(), TIMEOUT_SECONDS, 0.3, "the rejection of the wrong key")
    except (AssertionError, RuntimeError):
        for node in nodes:
            print(f"the log of {node.name} ends with:\n{node.log.read_text()[-2000:]}")
        raise
    assert secret not in logs()
    assert token not in logs()
    print("auto-join: both pools with the role of the instance; a wrong key is rejected")

    save = ["snapshot", "agent", "-interval=0", "-aws-s3-bucket=backups", f"-aws-s3-region={REGION}"]
    for _ in range(3):
        subprocess.run([binary, *save, "-retain=2"], check=True)
    verify_signatures(enabled=False)
    assert client("s3").list_objects_v2(Bucket="backups")["KeyCount"] == 2
    print("snapshots: saved and rotated with the role of the instance")


if __name__ == "__main__":
    with ExitStack() as resources:
        main(resources)
