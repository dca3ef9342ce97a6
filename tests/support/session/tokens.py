"""Keys, and clients with their tokens."""

from __future__ import annotations

from session.harness import CLUSTER, Client, Sessions, socket_pair

from lanyinglog.access import tokens
from lanyinglog.session.requests import serve_session

PRIVATE, PUBLIC = tokens.new_key()


async def client_with_token(node: Sessions, **allowed: object) -> Client:
    """A client with a token of a key that allows so much."""
    await node.context.authenticator.key_set("web", public=PUBLIC, **allowed)
    ours, theirs = socket_pair()
    node.nursery.start_soon(serve_session, theirs, node.context)
    client = Client(ours)
    await client.hello(tokens.sign(PRIVATE, key="web", cluster=CLUSTER, user="anna", life_s=60))
    return client
