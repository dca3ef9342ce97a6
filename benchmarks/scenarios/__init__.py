"""All scenarios by name. Each has a file of its own.

Clients pick a node at random, and the leader is faster than a follower. So `latency`, `tail` and `invoice` at low load
connect ten times in each round.

`topics`, `inbox`, `personal` and `table` take minutes to load, so their method differs from that of `harness.rounds`:

- One cluster of each system serves all rounds, and its log grows from size to size. Both clusters are up, and take
  turns. After a load, measuring waits until the nodes' background work is done, for 60 s at most.
- JetStream stops loading a size after ``--load-seconds``, so it may be measured at a smaller one.
- Neither system uses a client library. A small client sends the protocol's bytes over an open connection to the leader.
  Payloads have 100 bytes. JetStream has a subject for each topic in one stream, and a key-value bucket for the table.
"""

from __future__ import annotations

from benchmarks.scenario import Scenario
from benchmarks.scenarios import (
    browsers,
    catch_up,
    cpu,
    drain,
    failover,
    fan_out,
    get,
    growth,
    http,
    idle,
    inbox,
    invoice,
    jobs,
    latency,
    order,
    personal,
    producers,
    realistic,
    rented,
    replay,
    table,
    tail,
    throughput,
    topics,
)

ALL: dict[str, Scenario] = {
    one.SCENARIO.name: one.SCENARIO
    for one in (
        throughput,
        realistic,
        http,
        latency,
        tail,
        replay,
        producers,
        fan_out,
        cpu,
        catch_up,
        failover,
        growth,
        drain,
        jobs,
        idle,
        browsers,
        topics,
        inbox,
        personal,
        table,
        get,
        order,
        invoice,
    )
}
ALL |= {scenario.name: scenario for scenario in rented.SCENARIOS}
