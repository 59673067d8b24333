"""The parts of tests/clients/callers_follow.py.

page         the code blocks and the table of the page
defaults.md  the same callers with default settings
versions     the oldest and the newest libraries
machines     network namespaces on a bridge
datacenters  the agents, and the operator's commands
instances    the services, which answer with the name of their datacenter
callers      runs a code block on a machine, and evaluates its answers
workloads    the recipes with large and with slow responses
health_api   a gRPC caller that finds its instances through the HTTP API
loops        the main program around a code block, in each language, and the servers
"""
