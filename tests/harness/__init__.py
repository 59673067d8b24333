"""Starts agents and waits for conditions, for the benchmarks and for all tests that need other programs.

Each folder of scripts has a symbolic link to this package, so that a script can import it however it is started.

For all scripts:

    cluster      datacenters of agents as processes, and `until`, which waits for a condition
    programs     single agents, and waiting for the output of a command
    systems      how to start an agent of each system
    network      network namespaces, and a slow line between them
    clients      single HTTP and DNS requests, and blocking queries
    machine      processes, CPU time and memory
    settings     paths and sizes from the environment

Only for the benchmarks, which measure Consul and Causeway as a federation of two datacenters on loopback addresses:

    peers        command line and runs; a script adds its scenarios to `peers.SCENARIOS`
    scenarios    measurements of a healthy federation
    failures     measurements with injected faults
    federation   what a scenario gets: the cluster, its data and the results
    load         load generators
    results      metrics, noise, medians and the report

The harness uses only Python's standard library, and the programs that tests/bench/get_peers.sh fetches.
"""
