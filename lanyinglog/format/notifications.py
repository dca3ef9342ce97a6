"""Notifications: the value, its limits, its message, and its id.

A notification is a JSON message on `NOTIFY_TOPIC`, keyed by its user. Its *id* is that message's timestamp, which is
unique in the log. So ids sort by time, and a publish that is repeated idempotently has the same id.

A *withdrawal* takes a notification back. It has the same topic and key, and so the same permission and order.
"""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, fields
from operator import attrgetter
from typing import Any, Literal, Self

from lanyinglog.errors import BadRequest
from lanyinglog.format.content import JSON_ENCODER, JsonBytes, ordinary_text
from lanyinglog.format.names import checked_name
from lanyinglog.format.topics import topic_token
from lanyinglog.text.values import Duration, seconds

NOTIFY_TOPIC = "$push.notify"
NOTIFICATION_BYTES_MAX = 3_072
"""Its JSON, without the user. Providers take about 4,000 bytes, including the id and their own fields."""
USER_BYTES_MAX = 255
"""The longest ``sub`` that OpenID Connect allows."""
USER_KEY_BYTES_MAX = 320
"""The longest escaped name. After an audience's name, it must fit into the key of a row."""
COLLAPSE_BYTES_MAX = 64
"""The limit of APNs."""
TTL_S = 86_400
TTL_S_MAX = 28 * 86_400
"""The limit of FCM."""
WAKE_AFTER_S = 10.0
UNREAD = "unread"
"""As a badge: the number of unread entries in the user's inbox, when a device is woken."""
BADGE_MAX = 2**31 - 1
ACTIONS_MAX = 3
"""The limit of Android."""
ARGUMENT_PATTERN = r"\w{1,64}"

Badge = int | Literal["unread"]
Arguments = Mapping[str, object]
"""Text, numbers, and what becomes text in JSON: a `Decimal`, `UUID`, date or time."""

_NAME = re.compile(r"[A-Za-z0-9_-]{1,64}")
_ARGUMENT = re.compile(ARGUMENT_PATTERN)
_PROVIDER = re.compile(r"[a-z][a-z0-9_-]{0,31}")
_IMAGE = re.compile(r"https?://[^/\x00-\x20\x7f-\x9f][^\x00-\x20\x7f-\x9f]*", re.IGNORECASE)
_NOT_FOR_SILENT = ("title", "body", "url", "template", "badge", "image", "sound", "actions", "wake_after")
_ID = re.compile(r"[0-9a-f]{16}")
_HEX = re.compile(r"[0-9a-f]+")
_URL_SCHEME = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*):")
_SPACE_OR_CONTROL = re.compile(r"[\x00-\x20\x7f-\x9f]")
_SCRIPT_SCHEMES = ("javascript", "data", "vbscript")


def compact_json(value: object) -> bytes:
    """``value`` as JSON in UTF-8, without spaces."""
    return JSON_ENCODER.encode(value).encode()


@dataclass(frozen=True, slots=True)
class Notification:
    """What a user is shown, and how it is delivered. Raises `BadRequest` if a field is invalid or it is too large."""

    title: str = ""
    """The title that the user is shown."""
    body: str | None = None
    """The text below the title."""
    url: str | None = None
    """The page or deep link that a click opens."""
    data: Mapping[str, Any] | None = None
    """A JSON object for the application."""
    category: str | None = None
    """The category, which selects the rules for consent, quiet hours and caps. Without one, no rule holds it back."""
    collapse: str | None = None
    """A collapse key. A newer notification with the same one replaces this one, in the inbox and on devices.

    A silent notification can't have one.
    """
    ttl: float | None = None
    """The seconds after which no device is woken any more (default: a day). The inbox keeps it regardless."""
    wake_after: float | None = None
    """The seconds that the user has to confirm it in an open app, before devices are woken.

    The default is 10, or half of ``ttl`` if that is less.
    """
    template: str | None = None
    """The name of a template, which takes the place of ``title`` and ``body``."""
    args: Arguments | None = None
    """The values of the template's placeholders."""
    badge: Badge | None = None
    """The number on the app's icon, or ``"unread"`` for the number of unread entries in the inbox."""
    image: str | None = None
    """The ``https://`` URL of a picture."""
    sound: str | None = None
    """The name of a sound file in the app."""
    actions: Sequence[Mapping[str, str]] | None = None
    """Up to 3 buttons, each a dict with ``id``, ``title``, and optionally ``url``."""
    silent: bool = False
    """Whether the app only gets ``data``, in the background. Nothing is then shown, or put into the inbox."""
    overrides: Mapping[str, Mapping[str, Any]] | None = None
    """JSON that is merged into a provider's request, by the name or kind of the provider."""
    providers: Sequence[str] | None = None
    """The names of the providers whose devices are woken, such as those of one app (default: all)."""

    def __post_init__(self) -> None:
        self._check_text()
        for name in ("body", "url", "collapse"):
            value = getattr(self, name)
            if value is not None and not isinstance(value, str):
                raise BadRequest(f"a notification's {name} must be text, not {value!r:.99}")
        if self.data is not None and not (isinstance(self.data, dict) and all(type(key) is str for key in self.data)):
            raise BadRequest(f"a notification's data must be a JSON object, not {self.data!r:.99}")
        if self.category is not None:
            check_category(self.category)
        if self.url is not None:
            _check_url(self.url)
        self._check_rich_fields()
        self._check_times()
        self._check_sizes()

    def _check_text(self) -> None:
        """Raises `BadRequest` unless the notification has a title, has a template, or is silent. It also normalises
        those fields.
        """
        if self.silent is None:  # absent from JSON, as the title may be
            object.__setattr__(self, "silent", False)
        if self.title is None and (self.silent or self.template is not None):
            object.__setattr__(self, "title", "")
        if not isinstance(self.silent, bool):
            raise BadRequest(f"silent must be true or false, not {self.silent!r:.99}")
        if self.args is not None:
            if self.template is None:
                raise BadRequest("a notification has args only with a template")
            object.__setattr__(self, "args", _checked_arguments(self.args))
        if self.silent:
            for name in _NOT_FOR_SILENT:
                if getattr(self, name) not in (None, ""):
                    raise BadRequest(f"a silent notification shows nothing, so it has no {name}")
        elif self.template is not None:
            check_name(self.template, "a template's name")
            if self.title != "" or self.body is not None:
                raise BadRequest("a notification with a template takes its title and body from there: leave them out")
        elif not isinstance(self.title, str) or not self.title.strip():
            raise BadRequest(f"a notification needs a title, as text that is not empty, not {self.title!r:.99}")

    def _check_rich_fields(self) -> None:
        badge, image, sound = self.badge, self.image, self.sound
        if badge is not None and badge != UNREAD and not (type(badge) is int and 0 <= badge <= BADGE_MAX):
            raise BadRequest(f"a badge is a whole number from 0 to {BADGE_MAX}, or {UNREAD!r}, not {badge!r:.99}")
        if image is not None and not (isinstance(image, str) and _IMAGE.fullmatch(image)):
            raise BadRequest(f"an image is an https:// or http:// URL without spaces, not {image!r:.99}")
        if sound is not None and not (isinstance(sound, str) and sound and sound.isprintable()):
            raise BadRequest(f"a sound is the name of a file in the app, such as bell.wav, not {sound!r:.99}")
        if self.actions is not None:
            _check_actions(self.actions)
        if self.overrides is not None:
            _check_overrides(self.overrides)
        if self.providers is not None:
            _check_providers(self.providers)

    def _check_times(self) -> None:
        if self.ttl is not None and not (_is_number(self.ttl) and 1 <= self.ttl <= TTL_S_MAX):
            raise BadRequest(f"ttl must be 1 to {TTL_S_MAX} seconds (28 days), not {self.ttl!r:.99}")
        if self.wake_after is not None and not (_is_number(self.wake_after) and 0 <= self.wake_after < self.ttl_s):
            raise BadRequest(
                f"wake_after must be 0 or more seconds, and less than the ttl of {self.ttl_s:g},"
                f" not {self.wake_after!r:.99}"
            )

    def _check_sizes(self) -> None:
        try:
            size = self.size
        except UnicodeEncodeError:
            raise BadRequest("a notification's text is not valid Unicode") from None
        except (TypeError, ValueError, RecursionError) as error:
            what = "data or overrides" if self.overrides else "data"
            raise BadRequest(f"a notification's {what} is not JSON: {error}") from None
        if size > NOTIFICATION_BYTES_MAX:
            sizes = {name: len(compact_json(value)) for name, value in self.to_json().items()}
            largest = max(sizes, key=sizes.__getitem__)
            raise BadRequest(
                f"the notification has {size} bytes as JSON; at most {NOTIFICATION_BYTES_MAX} are allowed."
                f" Its largest field is {largest}, with {sizes[largest]}"
            )
        if self.collapse is not None and not (
            1 <= len(self.collapse.encode()) <= COLLAPSE_BYTES_MAX and self.collapse.isprintable()
        ):
            raise BadRequest(
                f"a collapse key has 1 to {COLLAPSE_BYTES_MAX} bytes of printable text, unlike {self.collapse!r:.99}"
            )

    @property
    def size(self) -> int:
        """The bytes of its JSON."""
        return len(compact_json(self.to_json()))

    @property
    def ttl_s(self) -> float:
        """``ttl``, or its default."""
        return TTL_S if self.ttl is None else self.ttl

    @property
    def wake_after_s(self) -> float:
        """``wake_after``, or its default."""
        if self.silent:
            return 0.0
        if self.wake_after is None:
            return min(WAKE_AFTER_S, self.ttl_s / 2)
        return self.wake_after

    def to_json(self) -> dict[str, Any]:
        """Returns the fields that are set, as a dict for JSON."""
        found = {name: value for name, value in zip(FIELDS, _values_of(self), strict=True) if value is not None}
        if not self.silent:
            del found["silent"]
        if not self.title:
            del found["title"]
        return found

    def to_message_json(self) -> dict[str, Any]:
        """The fields for the notification's message: those of `to_json`, with a wrapped title if any is not in
        `FIRST_FIELDS`.

        These bytes must not change: `publish_once` hashes them, so a retry across an upgrade would notify twice.
        """
        found = self.to_json()
        if self.title and not found.keys() <= FIRST_FIELDS:
            found["title"] = {"needs": "a newer pusher", "text": self.title}
        return found

    @classmethod
    def from_json(cls, value: object, *, strict: bool = False) -> Self:
        """Builds a notification from the JSON of `to_json` or `to_message_json`. Unknown fields are ignored, unless
        ``strict``.

        Raises `BadRequest`.
        """
        if not isinstance(value, Mapping):
            raise BadRequest(f"a notification must be a JSON object, not {value!r:.99}")
        if strict:
            unknown = [name for name in value if name not in FIELDS]
            if unknown:
                raise BadRequest(f"a notification has no field {unknown[0]!r:.99}: it has {', '.join(FIELDS)}")
        else:
            title = value.get("title")
            if isinstance(title, dict) and title.keys() == {"needs", "text"}:
                value = {**value, "title": title["text"]}
        return cls(*map(value.get, FIELDS))  # type: ignore[arg-type]  # the constructor checks the types

    def message_for(self, user: str) -> tuple[str, bytes, bytes]:
        """The topic, payload and key of the message that sends it to ``user``. Raises `BadRequest`."""
        self._check_new()
        return self._stored_message_for(user)

    def _check_new(self) -> None:
        """Raises `BadRequest` if nobody may send it. The constructor can't, because it also reads stored ones."""
        if self.silent and self.collapse is not None:
            raise BadRequest(
                "a silent notification replaces nothing, so it can't have a collapse key:"
                " to take a notification back, use withdraw"
            )

    def _stored_message_for(self, user: str) -> tuple[str, bytes, bytes]:
        """The message of `message_for`, for a notification that has been accepted already."""
        key = user_key(user)
        fields = {"user": user, **self.to_message_json()}
        payload = compact_json(fields)
        if self.data or self.args or self.overrides:  # only these have an order that the program chooses
            payload = JsonBytes.of(payload, fields)
        return NOTIFY_TOPIC, payload, key.encode()


FIELDS = tuple(field.name for field in fields(Notification))
_values_of = attrgetter(*FIELDS)
FIRST_FIELDS = frozenset({"title", "body", "url", "data", "category", "collapse", "ttl", "wake_after"})
"""The fields beside which a title is stored as plain text."""


def notification(
    user: str,
    title: str = "",
    *,
    body: str | None = None,
    url: str | None = None,
    data: Mapping[str, Any] | None = None,
    category: str | None = None,
    collapse: str | None = None,
    ttl: Duration | None = None,
    wake_after: Duration | None = None,
    template: str | None = None,
    args: Arguments | None = None,
    badge: Badge | None = None,
    image: str | None = None,
    sound: str | None = None,
    actions: Sequence[Mapping[str, str]] | None = None,
    silent: bool = False,
    overrides: Mapping[str, Mapping[str, Any]] | None = None,
    providers: Sequence[str] | None = None,
) -> tuple[str, bytes, bytes]:
    """The message that notifies ``user``, for an atomic batch or a transaction. See `Notification` for the arguments.

    Pass its acknowledgement's ``timestamp`` to `notification_id` to get its id. Raises `BadRequest`.
    """
    content = Notification(
        title,
        body=body,
        url=url,
        data=data,
        category=category,
        collapse=collapse,
        ttl=seconds(ttl),
        wake_after=seconds(wake_after),
        template=template,
        args=args,
        badge=badge,
        image=image,
        sound=sound,
        actions=actions,
        silent=silent,
        overrides=overrides,
        providers=providers,
    )
    return content.message_for(user)


def withdrawal(user: str, id: str) -> tuple[str, bytes, bytes]:
    """The message that takes the notification ``id`` back from ``user``, for an atomic batch or a transaction.

    See `Client.withdraw`. Raises `BadRequest`.
    """
    key = user_key(user)
    try:
        check_id(id)
    except BadRequest as error:
        advice = "A delayed notification has no id until it is published: cancel its delayed message instead"
        raise BadRequest(f"{error.message}. {advice}") from None
    return NOTIFY_TOPIC, compact_json({"user": user, "withdraw": id}), key.encode()


def is_withdrawal(fields: Mapping[str, Any]) -> bool:
    """Whether the message on `NOTIFY_TOPIC` whose JSON has ``fields`` is a withdrawal, and not a notification."""
    return fields.keys() == {"user", "withdraw"}


def broadcast_refusal(id: str) -> BadRequest:
    """The error for the withdrawal of the broadcast ``id``, which is one row for its whole audience."""
    return BadRequest(f"{id} is a broadcast, which can't be withdrawn from one user: cancel the broadcast instead")


def notification_id(timestamp: int) -> str:
    """The id of the notification whose message has ``timestamp``, in nanoseconds since the epoch."""
    return f"{timestamp:016x}"


def created_at(id: str) -> float:
    """When the notification ``id`` was published, in seconds since the epoch."""
    return int(id, 16) // 1_000_000 / 1_000


def check_id(id: object) -> str:
    """Returns ``id`` if it has the form of a notification's id. Raises `BadRequest` otherwise."""
    if not isinstance(id, str) or not _ID.fullmatch(id):
        raise BadRequest(f"a notification's id has 16 hexadecimal digits in lower case, unlike {id!r:.99}")
    return id


def check_ids(ids: Collection[str]) -> None:
    """Raises `BadRequest` unless all ``ids`` have the form of a notification's id. For the hundreds in a user's rows,
    it takes a fifth of the time of `check_id`.
    """
    if ids and not (set(map(len, ids)) == {16} and _HEX.fullmatch("".join(ids))):
        raise BadRequest("a notification's id has 16 hexadecimal digits in lower case")


def user_key(user: object) -> str:
    """``user``, escaped for the keys of messages and rows. Raises `BadRequest` if it is no valid name."""
    if not isinstance(user, str) or not user:
        raise BadRequest(f"a user must be a name like 'anna', not {user!r:.99}")
    if len(user.encode(errors="replace")) > USER_BYTES_MAX:
        raise BadRequest(f"a user's name has at most {USER_BYTES_MAX} bytes, unlike {user!r:.99}")
    if user.isascii() and user.isalnum():
        key = user
    else:
        key = topic_token(user)
    if len(key) > USER_KEY_BYTES_MAX:
        raise BadRequest(
            f"a user's name has at most {USER_KEY_BYTES_MAX} bytes once it is escaped, which takes three for each byte"
            f" other than ASCII letters, digits, - and _, unlike {user!r:.99}"
        )
    return key


def check_category(name: object) -> str:
    """Returns ``name`` if it is valid for a category. Raises `BadRequest` otherwise."""
    return checked_name("a category's", name, is_aliased=True)


def check_name(name: object, what: str) -> str:
    """Returns ``name`` if it is valid for a template or an action. The `BadRequest` calls it ``what``."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise BadRequest(f"{what} has 1 to 64 ASCII letters, digits, - and _, unlike {name!r:.99}")
    return name


def _checked_arguments(args: object) -> dict[str, str | float]:
    """``args`` with decimals, UUIDs and dates as text. Raises `BadRequest` unless they can fill placeholders."""
    if not isinstance(args, dict):
        raise BadRequest(f"args must be a JSON object, like {{'order': 42}}, not {args!r:.99}")
    checked = dict(args)
    for name, value in args.items():
        if not isinstance(name, str) or not _ARGUMENT.fullmatch(name):
            raise BadRequest(f"an argument's name has 1 to 64 letters, digits and _, unlike {name!r:.99}")
        if not (isinstance(value, str) or (_is_number(value) and -math.inf < value < math.inf)):
            try:
                checked[name] = ordinary_text(value)
            except (TypeError, ValueError):
                raise BadRequest(f"the argument {name} must be text or a number, not {value!r:.99}") from None
    return checked


def _check_actions(actions: object) -> None:
    if not isinstance(actions, list | tuple) or len(actions) > ACTIONS_MAX:
        raise BadRequest(f"actions must be a list of up to {ACTIONS_MAX} buttons, not {actions!r:.99}")
    for action in actions:
        if not isinstance(action, dict) or not {"id", "title"} <= action.keys() <= {"id", "title", "url"}:
            raise BadRequest(f"an action has an id, a title, and optionally a url, unlike {action!r:.99}")
        id = check_name(action["id"], "an action's id")
        if not all(isinstance(value, str) and value.strip() for value in action.values()):
            raise BadRequest(f"the title and url of the action {id} must be text that is not empty")
        if "url" in action:
            _check_url(action["url"])
    if len({action["id"] for action in actions}) < len(actions):
        raise BadRequest("two actions have the same id")


def _check_overrides(overrides: object) -> None:
    if not isinstance(overrides, dict) or not all(
        isinstance(name, str) and _PROVIDER.fullmatch(name) and isinstance(patch, dict)
        for name, patch in overrides.items()
    ):
        example = {"apns": {"aps": {"thread-id": "orders"}}}
        raise BadRequest(f"overrides has a JSON object for each provider, like {example}, not {overrides!r:.99}")


def _check_providers(names: object) -> None:
    """Raises `BadRequest` unless ``names`` is a list of providers' names. An empty list is refused, because it could
    mean all as well as none.
    """
    listed = names if isinstance(names, list | tuple) else ()
    if not listed or not all(isinstance(name, str) and _PROVIDER.fullmatch(name) for name in listed):
        raise BadRequest(f"providers must be a list of one or more names, like ['seller-ios'], not {names!r:.99}")


def _is_number(value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _check_url(url: str) -> None:
    """Raises `BadRequest` if ``url`` is empty, has spaces or control characters, or is a script. Pages put the URL into
    links, so it must not be a script. Browsers would skip spaces in its scheme.
    """
    if not url or _SPACE_OR_CONTROL.search(url):
        raise BadRequest(f"a notification's url must not be empty, or have spaces or control characters: {url!r:.99}")
    scheme = _URL_SCHEME.match(url)
    if scheme and scheme[1].lower() in _SCRIPT_SCHEMES:
        raise BadRequest(f"a notification's url must be a page or a deep link, not a {scheme[1].lower()}: URL")
