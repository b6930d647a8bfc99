"""The clients and operators that use a simulated cluster, each with the checks of its own answers.

Read `clients.py` first. `simulators.nodes.workload` starts those that a plan asks for.
"""
