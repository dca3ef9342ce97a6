"""A user's tokens are revoked while clocks are days off, or just after. Only new tokens may be accepted.

One of the old tokens has an ``iat`` that is 50 s in the future, and only one node has seen it.
"""

from __future__ import annotations

import contextlib
import random
import socket
import time
from typing import Any

import jwt
import trio

import lanyinglog
from lanyinglog.access.tokens import new_key
from lanyinglog.errors import BadToken, LanyingError
from lanyinglog.wire.connection import Connection, ConnectionRole
from lanyinglog.wire.replies import Error
from lanyinglog.wire.requests import Hello
from suite import liveness
from suite.liveness import Pending
from suite.nemesis import ALL, LEADER, FaultSpec, Nemesis, describe_nodes

NEEDS: tuple[str, ...] = ()
WEIGHT = 0.7
HARD = False
KEY, CLUSTER = "suite", "suite"
ASK_S, POLL_S = 2.0, 0.4
TIMEOUT_S = 25.0
"""A new token counts 5 s after the leader has corrected the revocation, and other faults may hold that up."""
REFUSALS_MIN = 10
_PRIVATE, _PUBLIC = new_key()


def draw(rng: random.Random, nodes: int) -> tuple[str, dict[str, Any]]:
    target = rng.choice((LEADER, ALL))
    offset = rng.choice((2, 20, -2) if target == LEADER and nodes > 2 else (2, 20)) * 86400.0
    return target, {"offset_s": offset, "during": rng.random() < 0.6}


def inject(nemesis: Nemesis, spec: FaultSpec) -> None:
    offset, during, user = spec.settings["offset_s"], spec.settings["during"], f"user{spec.number}"
    with nemesis.reserve_clocks(), contextlib.suppress(LanyingError):  # without a leader there is nothing to judge
        _ask(nemesis, "key_set", key=KEY, public=_PUBLIC)
        witness = random.Random(spec.seed).choice(nemesis.cluster.names)
        pid = nemesis.cluster.statuses().get(witness, {}).get("pid")
        old = [token for token in (_signed(user, 0), _signed(user, 50)) if _admits(nemesis, witness, token)]
        with nemesis.reserve(spec) as nodes:
            description = f"the clock of {describe_nodes(spec, nodes)} steps {offset:+g} s"
            with nemesis.record(
                spec, f"{description}, and tokens are revoked {'meanwhile' if during else 'afterwards'}", nodes
            ):
                disks = [nemesis.cluster.all_nodes[node].disk for node in nodes]
                for disk in disks:
                    disk.set_clock(offset)
                try:
                    nemesis.wait_duration(spec)
                    _ask(nemesis, "key_revoke", key=KEY, user=user if during else "nobody")
                finally:
                    for disk in disks:
                        disk.set_clock(0.0)
        if not during:
            _ask(nemesis, "key_revoke", key=KEY, user=user)
        _check(nemesis, user, old, witness, pid)


def _check(nemesis: Nemesis, user: str, old: list[str], witness: str, pid: int | None) -> None:
    """Polls all nodes until they agree. A wrong answer that persists for `TIMEOUT_S` is an anomaly.

    It goes on after the end of the run, which may be shorter than that.
    """
    wrong: dict[tuple[str, str], int] = {}
    answered: set[str] = set()

    def has_answer() -> bool:
        return not answered.isdisjoint(nemesis.cluster.names)

    def look() -> Pending | None:
        nonlocal old
        time.sleep(POLL_S)
        statuses = nemesis.cluster.statuses()
        if statuses.get(witness, {"pid": pid})["pid"] != pid:
            old = [token for token in old if not _is_early(token)]  # its record may have died with that node
        for of_removed_node in [key for key in wrong if key[1] not in nemesis.cluster.names]:
            del wrong[of_removed_node]  # it can no longer correct its answer
        for node in statuses:
            answers = [_admits(nemesis, node, token) for token in old]
            fresh = _admits(nemesis, node, _signed(user, 0))
            if fresh is not None:
                answered.add(node)
            for anomaly, is_wrong in (("token-survived", True in answers), ("locked-out", fresh is False)):
                if is_wrong:
                    wrong[anomaly, node] = wrong.get((anomaly, node), 0) + 1
                elif fresh is not None:
                    wrong.pop((anomaly, node), None)
        if not has_answer():
            return Pending(f"no node says whether it accepts the tokens of {user}")
        return None if statuses and not wrong else Pending(f"new tokens of {user} are refused")

    if stall := liveness.wait(look, TIMEOUT_S):
        if not has_answer():
            nemesis.cluster.stalls.append(stall._replace(is_violation=False))
        for anomaly, node in (key for key, count in wrong.items() if count >= REFUSALS_MIN):
            if stall.is_violation or anomaly == "token-survived":  # which is a matter of safety
                nemesis.report_anomaly(anomaly, f"{node}, long after the tokens of {user} were revoked")
            else:
                nemesis.cluster.stalls.append(stall)


def _signed(user: str, ahead_s: int) -> str:
    now = int(time.time())
    claims = {"iss": KEY, "aud": CLUSTER, "sub": user, "iat": now + ahead_s, "exp": now + 3600, "early": ahead_s > 0}
    return jwt.encode(claims, _PRIVATE, "ES256")


def _is_early(token: str) -> bool:
    return bool(jwt.decode(token, options={"verify_signature": False})["early"])


def _address(nemesis: Nemesis, node: str) -> str:
    return "{}:{}".format(*nemesis.cluster.all_nodes[node].addresses.client)


def _ask(nemesis: Nemesis, verb: str, **arguments: Any) -> None:
    async def ask() -> None:
        async with lanyinglog.connect(
            [_address(nemesis, one) for one in nemesis.cluster.names], timeout=ASK_S
        ) as client:
            await client.ask(verb, **arguments)

    trio.run(ask)


def _admits(nemesis: Nemesis, node: str, token: str) -> bool | None:
    """Whether ``node`` itself takes ``token``; None if it does not say."""

    protocol = Connection(ConnectionRole.CLIENT)
    address = nemesis.cluster.all_nodes[node].addresses.client
    with contextlib.suppress(OSError, LanyingError), socket.create_connection(address, ASK_S) as link:
        link.sendall(protocol.send(Hello(token=token), 0))
        while received := link.recv(4096):
            for _, answer in protocol.receive(received):
                if isinstance(answer, Error):
                    return False if answer.code == BadToken.code else None
                return True
    return None
