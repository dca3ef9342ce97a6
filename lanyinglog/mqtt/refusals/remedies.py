"""What an administrator can do about a refusal of an MQTT client. Pure functions of the rows of `refusals`."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from lanyinglog.access.rights import Rights, Token
from lanyinglog.errors import LanyingError
from lanyinglog.format.key_fields import FILTERS_MAX
from lanyinglog.format.rooms import ROOM
from lanyinglog.format.topics import covers, is_reply, is_reserved, topic_token
from lanyinglog.machine.tokens.key import USER, Key
from lanyinglog.mqtt.protocol.names import log_filter, log_topic
from lanyinglog.mqtt.protocol.packets import PacketError
from lanyinglog.text.escaping import command

JOIN_THE_ROOM = f"the user needs a membership or a role in this room: see {command('room list')}"
COMMAND_BYTES_MAX = 8 << 10
_FAULTY = "check that it is an MQTT client, and that it uses TLS only at the TLS port; otherwise update it"
_CREDENTIAL = "give the client a valid user name and password, or a token as its password"
_UNAVAILABLE = "give the client the addresses of all nodes, and check that the logs have leaders"
_BY_REASON = {
    "malformed_packet": _FAULTY,
    "protocol_error": _FAULTY,
    "keep_alive_timeout": _FAULTY,
    "unsupported_protocol_version": "set the client to MQTT 3.1.1 or 5",
    "client_identifier_not_valid": "give the client a short client id of its own",
    "bad_user_name_or_password": _CREDENTIAL,
    "bad_authentication_method": _CREDENTIAL,
    "not_authorized": _CREDENTIAL,
    "server_unavailable": _UNAVAILABLE,
    "unspecified_error": _UNAVAILABLE,
    "server_busy": "if this goes on, raise connections_max, or add edges",
    "session_taken_over": "give each device a client id of its own",
    "topic_filter_invalid": "change the filter in the client",
    "topic_name_invalid": "change the topic in the client",
    "receive_maximum_exceeded": "lower the client's number of messages in flight",
    "packet_too_large": "have the client send smaller packets",
    "quota_exceeded": f"keep the client within this limit; {command('key usage')} shows who uses the shared ones",
}
_OTHERWISE = "change the client so that it does not ask for this"
_STUCK_BRIDGE = (
    "at QoS 1 or 2 this bridge sends a refused message again for ever, and passes nothing else meanwhile. To give the"
    " message up, run Mosquitto once with bridge_protocol_version mqttv50, and clear the message there if it is"
    " retained"
)
_OPTIONS = {"publish": "--publish", "subscribe": "--subscribe", "groups": "--group"}


def remedy_for(row: Mapping[str, Any], keys: Mapping[str, Key]) -> str:
    """The advice for the administrator on the refusal ``row``. That has a ``remedy`` already if the refusal has brought
    its own.
    """
    remedy: str = row["remedy"] or _BY_REASON.get(row["reason"], _OTHERWISE)
    if row["reason"] == "not_authorized" and row["topic"] and (key := keys.get(row["key"])) is not None:
        granting = _granting(row, key)
        remedy = f"{row['remedy']}; or {granting}" if row["remedy"] else granting
    if row["reason"] == "quota_exceeded" and not row["remedy"] and row["why"].startswith("a message of "):
        remedy = "have the client send smaller messages"
    is_closed_for_it = row["action"] == "publish" and row["version"] != "5" and not (row["remedy"] or row["routine"])
    if row["is_bridge"] and row["reason"] == "packet_too_large":
        return "set bridge_max_packet_size 1000000 in the bridge, which then drops larger messages"
    if row["is_bridge"] and is_closed_for_it:
        return f"{_STUCK_BRIDGE}. To have it accepted, {remedy}"
    return remedy


def _granting(row: Mapping[str, Any], key: Key) -> str:
    """How to give the right that the client lacks. A command comes last, so that it can be copied."""
    name, user = row["key"], row["user"]
    try:
        needed = _needed(row["action"], row["topic"])
    except PacketError:
        return _OTHERWISE
    rights = Rights.of(Token(name, user, 0, 0), key)
    missing = {kind: asked for kind, asked in needed.items() if not _allows(rights, kind, asked)}
    if is_reply(missing.get("subscribe", "")):
        return f"have the client take its replies on a topic of its own, under a permission such as _reply.{USER}"
    if not missing:
        return f"{name} allows this by now. If it is refused again, give the client a token without narrower filters"
    if "groups" not in needed and any(_is_in_a_room(rights, kind, asked) for kind, asked in missing.items()):
        return JOIN_THE_ROOM
    has_placeholder = any(USER in held for kind in missing for held in getattr(key, kind))
    if user and has_placeholder and (own := topic_token(user)) != user and user in row["topic"].split("/"):
        # A right to the topic as it is spelt would let all users of the key at it.
        return (
            f"{USER} in the rights of {name} is {own} for this user: write that in the client's topics, or give it a"
            " name of letters, digits, - and _"
        )
    if row["action"] != "subscribe" and (meant := _meant_topic(row["topic"], rights)):
        return f"change the topic in the client: it may publish to {meant}"
    # Braces would become placeholders, and the log's own topics need other rights.
    is_plain = not any("{" in asked or is_reserved(asked) for asked in missing.values())
    has_text_for_room = not key.rooms and any(ROOM in held for kind in missing for held in getattr(key, kind))
    is_full = any(len(getattr(key, kind)) >= FILTERS_MAX for kind in missing)
    options = [
        word
        for kind, asked in missing.items()
        for right in (*getattr(key, kind), _for_any_user(asked, user))
        for word in (_OPTIONS[kind], right)
    ]
    key_set = command("key set", name, options=options)
    if not is_plain or has_text_for_room or is_full or len(key_set.encode()) > COMMAND_BYTES_MAX:
        return f"change the client, or compare what it needs with the rights of {name}: {command('key list')}"
    return (
        f"if all users of {name} may do this, run the following. It replaces the list, and so repeats the present"
        f" rights: {key_set}"
    )


def _meant_topic(topic: str, rights: Rights) -> str | None:
    """An allowed topic of which ``topic`` is a likely slip: a leading slash, dots for slashes, or a capital letter."""
    for meant in (topic.lstrip("/"), topic.replace(".", "/"), topic[:1].lower() + topic[1:]):
        with suppress(PacketError):
            if meant != topic and _allows(rights, "publish", log_topic(meant)):
                return meant
    return None


def _needed(action: str, name: str) -> dict[str, str]:
    """The right of each kind that it takes to use the MQTT topic or filter ``name``."""
    if action != "subscribe":
        return {"publish": log_topic(name)}
    found = log_filter(name)
    return {"subscribe": found.pattern} | ({} if found.share is None else {"groups": found.share})


def _allows(rights: Rights, kind: str, asked: str) -> bool:
    try:
        if kind == "publish":
            rights.check_publish([asked])
        elif kind == "subscribe":
            rights.check_subscribe([asked])
        else:
            rights.check_group(asked, ())
    except LanyingError:
        return False
    return True


def _is_in_a_room(rights: Rights, kind: str, asked: str) -> bool:
    return any(covers(right, asked) for right in rights.in_any_room(kind))


def _for_any_user(right: str, user: str) -> str:
    """Returns ``right`` with the placeholder for users in place of the name of ``user``. With the user's own name, it
    would let all users of the key at this user's topics.
    """
    own = topic_token(user) if user else None
    return ".".join(USER if token == own else token for token in right.split("."))
