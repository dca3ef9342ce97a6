"""Authenticates an MQTT client, and names the owner of its sessions.

The password is a token, with any user name, or else that of a login. A session belongs to its owner, so nobody can take
over or resume a stranger's by guessing the client id.
"""

from __future__ import annotations

from lanyinglog.access.authenticator import Authenticator
from lanyinglog.access.rejections import TooManyGuesses, WrongPassword
from lanyinglog.access.rights import ANYONE, OPEN, Rights, Token
from lanyinglog.errors import BadToken, Busy, LanyingError, NoLeader
from lanyinglog.format.logins import is_token
from lanyinglog.log.interfaces import ReadableLog
from lanyinglog.machine.tokens.access import Login
from lanyinglog.mqtt.protocol.host import ClientGrant
from lanyinglog.mqtt.protocol.packets import ConnectPacket, PacketError, ReasonCode
from lanyinglog.mqtt.protocol.replies import refusal_of
from lanyinglog.net.tls.context import Certificate
from lanyinglog.session.registry import ClientInfo
from lanyinglog.text.escaping import command


def needs_password_check(connect: ConnectPacket, reader: ReadableLog, *, is_open: bool) -> bool:
    """Whether the password in ``connect`` has to be checked as that of a login, which a token need not be. An open port
    ignores a login that does not exist, such as the factory setting of a device.
    """
    if not connect.user_name or connect.password is None or is_token(connect.password):
        return False
    if is_open:
        return connect.user_name in reader.access.logins or not reader.has_state
    return bool(connect.password)


def login_refusal(error: LanyingError) -> PacketError:
    """The answer to a client whose password's check has raised ``error``, with the remedy for the administrator."""
    if isinstance(error, WrongPassword):
        remedy = f"correct the client's user name and password, or give it a login: see {command('login list')}"
        return PacketError(ReasonCode.BAD_USER_NAME_OR_PASSWORD, error.message, remedy=remedy)
    if isinstance(error, TooManyGuesses):
        remedy = "find out who guesses from this address. A login with a generated password is never held up"
        return PacketError(ReasonCode.SERVER_BUSY, error.message, remedy=remedy)
    if isinstance(error, Busy):
        remedy = "if this goes on, give the devices generated passwords, which are quick to check, or add edges"
        return PacketError(ReasonCode.SERVER_BUSY, error.message, remedy=remedy)
    return refusal_of(error)


def grant_for(
    connect: ConnectPacket, login: Login | None, client: ClientInfo, authenticator: Authenticator, *, is_open: bool
) -> ClientGrant:
    """Authenticates the client, and returns the owner of its sessions, its rights and its quota.

    ``login`` is the result of the password's check, if it needed one. With ``is_open``, a client needs no credential.
    Raises `BadToken`, `Busy` or `NoLeader`.
    """
    if login is None:
        rights = _rights(connect, client, authenticator, is_open=is_open).at(client.network)
    else:
        rights = authenticator.admit_login(connect.user_name or "", login)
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


def _rights(connect: ConnectPacket, client: ClientInfo, authenticator: Authenticator, *, is_open: bool) -> Rights:
    if connect.password and (is_token(connect.password) or not connect.user_name):
        return authenticator.admit(connect.password.decode(errors="replace"))
    if client.certificate is not None:
        rights = authenticator.greet(None, client.certificate)
        if not rights.is_known:
            raise NoLeader("this node has to catch up before it knows your permissions: try another node")
        return rights
    if connect.password is not None and connect.user_name and not is_open:  # usually from an unset variable
        raise BadToken("the password is empty: send a token or a login's password, or no user name either")
    client.check_token(None)
    return OPEN if is_open else authenticator.admit(ANYONE)
