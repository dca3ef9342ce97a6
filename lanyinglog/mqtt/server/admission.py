"""Authenticates an MQTT client, and names the owner of its sessions.

The password is a token, and the user name is ignored. A session belongs to its owner, so nobody can take over or resume
a stranger's by guessing the client id.
"""

from __future__ import annotations

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.access.rights import ANYONE, OPEN, Rights, Token
from lanyinglog.errors import BadToken, NoLeader
from lanyinglog.mqtt.protocol.host import ClientGrant
from lanyinglog.mqtt.protocol.packets import ConnectPacket
from lanyinglog.net.tls.context import Certificate
from lanyinglog.session.registry import ClientInfo


def grant_for(
    connect: ConnectPacket, client: ClientInfo, authenticator: Authenticator, *, is_open: bool
) -> ClientGrant:
    """With ``is_open``, a client needs no credential. Raises `BadToken`, `Busy` or `NoLeader`."""
    rights = _rights(connect, client.certificate, authenticator, is_open=is_open).at(client.network)
    quota = authenticator.quota(rights)
    match rights.credential:
        case Token(key=key, user=user):
            return ClientGrant(f"token:{key}:{user}", rights, quota, is_user=True)
        case Certificate(subject=names):
            return ClientGrant(f"cert:{','.join(names)}", rights, quota)
        case None:
            return ClientGrant("", rights, quota)
        case _:  # or strangers could fill the log with sessions
            return ClientGrant(ANYONE, rights, quota, may_persist=False)


def _rights(
    connect: ConnectPacket, certificate: Certificate | None, authenticator: Authenticator, *, is_open: bool
) -> Rights:
    if connect.password:
        return authenticator.admit(connect.password.decode(errors="replace"))
    if certificate is not None:
        rights = authenticator.greet(None, certificate)
        if not rights.is_known:
            raise NoLeader("this node has to catch up before it knows your permissions: try another node")
        return rights
    if connect.password is not None and connect.user_name:  # usually from an unset variable
        raise BadToken("the password is empty: send a token in it, or neither a user name nor a password")
    return OPEN if is_open else authenticator.admit(ANYONE)
