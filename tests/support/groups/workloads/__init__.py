"""Ordinary workloads of a consumer group, each made from a seed and played on real workers in virtual time.

| module | what it does |
|---|---|
| `generation` | makes a workload from a seed |
| `playing` | runs it, and records a `history` of what the programs observe |
| `bounds` | checks a history against the rules for retries, pauses and P12 |
| `figures`, `__main__` | compare two versions of the product |

All but `__main__` also run on the code of the previous release.
"""
