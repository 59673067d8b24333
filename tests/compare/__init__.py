"""Runs the same generated cases with this build, with the last two releases and with Consul, and compares the results.

    endpoints ──▶ cases ──▶ federation of each system ──▶ outcome ──▶ differences ──▶ known
    addresses, commands, configurations ──▶

Each system runs two datacenters in a network namespace of this process. An outcome is the status, the answer and the
data afterwards. What a release accepts must have the same outcome in this build, and so must every request to Consul.
Every other difference needs an entry in known.toml or consul.toml.
"""
