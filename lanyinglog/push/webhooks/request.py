"""The HTTP request for one message of a webhook, signed as Standard Webhooks 1.0 specifies.

The body is always JSON with ``type``, ``timestamp`` and ``data``, because the official verifiers parse it.
"""

from __future__ import annotations

import base64
import hmac
import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from http import HTTPStatus
from typing import Any, NoReturn

from lanyinglog.format.batch import Message
from lanyinglog.format.lineage import Lineage
from lanyinglog.format.routes import MAIN
from lanyinglog.push.http import HttpRequest, HttpResponse
from lanyinglog.push.rows import encode_json

RESPONSE_BODY_S = 0.25
"""Only the status counts. The body is read so that the connection can be used again."""
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def _no_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not JSON")


_VALIDATOR = json.JSONDecoder(parse_constant=_no_constant, parse_int=len, parse_float=len)


def webhook_id(seq: int, lineage: Lineage) -> str:
    """Names a message for deduplication. A restored log assigns seqs again, so it has the era that stored ``seq``."""
    era = next((era for era in reversed(lineage) if era.first_seq <= seq), "0")
    return f"msg_{era}_{seq}"


def webhook_body(message: Message) -> bytes:
    """``message`` as JSON. A payload that is JSON is embedded byte for byte, so that its numbers keep all digits."""
    encoding, data = _data(message.payload)
    time = _EPOCH + timedelta(microseconds=message.timestamp // 1_000)
    head: dict[str, Any] = {"type": message.topic, "timestamp": time.isoformat(timespec="microseconds")[:-6] + "Z"}
    head["seq"] = message.seq
    if message.log != MAIN:
        head["log"] = message.log
    if message.key is not None:
        try:
            head["key"] = message.key.decode()
        except UnicodeDecodeError:
            head["key_b64"] = base64.b64encode(message.key).decode()
    if message.headers:
        head["headers"] = dict(message.headers)
    head["encoding"] = encoding
    return b'%s,"data":%s}' % (encode_json(head)[:-1], data)


def _data(payload: bytes) -> tuple[str, bytes]:
    try:
        text = payload.decode()
    except UnicodeDecodeError:
        return "base64", b'"%s"' % base64.b64encode(payload)
    with suppress(ValueError, RecursionError):
        _VALIDATOR.decode(text)
        return "json", payload
    return "text", encode_json(text)


def signed_request(
    url: str, id: str, body: bytes, keys: Sequence[bytes], now: float, own: Mapping[str, str] | None = None
) -> HttpRequest:
    """The request for ``body``, with a signature by each of ``keys`` and the webhook's ``own`` headers.

    ``now`` is seconds since the epoch.
    """
    timestamp = str(int(now))
    signed = b"%s.%s.%s" % (id.encode(), timestamp.encode(), body)
    signatures = " ".join("v1," + base64.b64encode(hmac.digest(key, signed, "sha256")).decode() for key in keys)
    headers = {"content-type": "application/json", "webhook-id": id, "webhook-timestamp": timestamp}
    headers["webhook-signature"] = signatures
    return HttpRequest(url, {**(own or {}), **headers}, body, response_body_s=RESPONSE_BODY_S)


def answer_text(response: HttpResponse) -> str:
    """The status of ``response`` as text for people, such as ``404 Not Found``. Nothing else of a response is kept,
    because it may repeat the request.
    """
    try:
        text = f"{response.status} {HTTPStatus(response.status).phrase}"
    except ValueError:
        text = str(response.status)
    return f"{text} (redirects are not followed)" if 300 <= response.status < 400 else text
