"""Runs the same generated cases with this build and with Consul, and compares the results.

    endpoints, addresses ──▶ cases ──▶ federation of each system ──▶ outcome ──▶ differences ──▶ known

Each system runs two datacenters in a network namespace of this process. An outcome is the status, the answer and the
data afterwards. Every difference needs an entry in consul.toml.
"""
