"""Starts agents and waits for conditions, for the benchmarks and for all tests that need other programs.

The benchmarks measure Consul and Causeway as a federation of two datacenters on loopback addresses.

    peers        command line and runs; a script adds its scenarios to `peers.SCENARIOS`
    scenarios    measurements of a healthy federation
    failures     measurements with injected faults
    federation   what a scenario gets: the cluster, its data and the results
    cluster      datacenters of agents as processes, and `until`, which waits for a condition
    programs     single agents, and waiting for the output of a command
    systems      how to start an agent of each system
    network      network namespaces, and a slow line between them
    load         load generators
    clients      single HTTP and DNS requests, and blocking queries
    results      metrics, noise, medians and the report
    machine      processes, CPU time and memory
    settings     paths and sizes from the environment

The harness uses only Python's standard library, and the programs that tests/bench/get_peers.sh fetches.
"""
