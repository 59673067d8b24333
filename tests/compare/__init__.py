"""Sends the same generated requests to this build, to the last two releases and to Consul, and compares the results.

    endpoints ──▶ cases ──▶ federation of each system ──▶ outcome ──▶ differences ──▶ known
    addresses ──────────────▶

Each system runs two datacenters in a network namespace of this process. An outcome is the status, the answer and the
data afterwards. What a release accepts must have the same outcome in this build, and so must everything that Consul
does. Every other difference needs an entry in known.toml, which names its row in the manual.
"""
