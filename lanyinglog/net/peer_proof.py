"""The proof with which a process of the cluster, such as an edge, identifies itself on a node's client port.

It is the same on every connection, so only TLS keeps it from being replayed. Without TLS, whoever can reach the client
port has all rights anyway. The secret itself, which also admits voters to the peer port, can't be derived from it.
"""

from __future__ import annotations

import hmac


def peer_proof(secret: bytes | None) -> str:
    """The ``proof`` of a hello. It is empty in a cluster without a secret."""
    return "" if secret is None else hmac.digest(secret, b"lanyinglog: a peer on the client port", "sha256").hex()
