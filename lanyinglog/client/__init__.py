"""The Python client: async on anyio (asyncio or trio), with a synchronous wrapper in `blocking`.

Start reading at `client`. `logs` knows the log of each topic. The folders are:

- `producer`: batches, numbers and sends messages.
- `consumer`: subscriptions, and the workers of consumer groups.
- `tables`: writes, reads and watches of tables.
- `push`: notifications, broadcasts and webhooks.
- `requests`: requests that get one reply, with their retries.
- `network`: `network.discovery` finds a log's node to use, and `network.connection` is one connection to it.
- `threads`: the bridge between other threads and the event loop, for `blocking` and for ordinary handlers.

The delivery guarantees are enforced by state machines without I/O: `producer.sequencer`, `producer.router`,
`consumer.cursor` and `consumer.inflight`.
"""
