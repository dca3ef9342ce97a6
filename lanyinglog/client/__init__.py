"""The Python client: async on anyio (asyncio or trio), with a synchronous wrapper in `blocking`.

Start reading at `client`. `producer` batches, numbers and sends messages; `consumer` holds subscriptions and consumer-
group workers. `logs` knows the log of each topic, `discovery` finds that log's node to use, and `connection` is one
connection to it.

The delivery guarantees are enforced by state machines without I/O: `producer.sequencer`, `producer.router`,
`consumer.cursor` and `consumer.inflight`.
"""
