"""Deterministic simulation: a whole cluster of the product's code in one process, on virtual time, from one seed.

In reading order. A module imports only from its own row or those above it.

| module or package | responsibility |
|---|---|
| `plan` | what a seed decides: cluster size, timing, workload, faults and their rates |
| `history` | the trace of a run, its digest, and the events that explain a violation |
| `scheduler`, `trio_scheduler` | virtual time, and the queue of events |
| `environment` | what all parts of a run share |
| `memory_store` | the store in memory, which unit tests use too |
| `virtual_io/` | disks, clocks, the network and TCP connections |
| `checkers/` | the safety properties that are checked after every step |
| `cluster/` | nodes, edges and supervisors of logs that run the product's code |
| `nemesis/` | faults, membership changes, restores and other operations |
| `workloads/` | producers, subscribers, workers, HTTP and MQTT clients, token users, and an operator of logs |
| `final_checks/` | liveness, convergence and failover, after all faults are healed |
| `world` | one run, phase by phase |
| `patch_crashes` | notices when the patch of a planted defect crashes |
| `defects/` | planted defects, which show that the checks can fail |
| `campaign`, `self_check`, `cli` | many seeds, the tests of the simulator itself, and the command |
"""
