"""A school's backend: it sets up rooms, signs users in, and notifies those who are away.

    python docs/examples/classroom.py [SERVER]

It prints a sign-in link for each user, and runs until Ctrl-C. Everything else happens between the page (classroom.html)
and the cluster, which checks each user's rights.
"""

from __future__ import annotations

import sys
from contextlib import suppress
from urllib.parse import quote, unquote, urlsplit

import lanyinglog
import lanyinglog.sync
from lanyinglog.access.tokens import new_key
from lanyinglog.sync import Transaction

ROOMS = {
    "三年级": {"王老师": "teacher", "李娜": "pupil", "Anna": "pupil"},
    "Chess club": {"王老师": "teacher", "Anna": "pupil"},
}
USERS = ("王老师", "李娜", "Anna", "Jörg")
"""Jörg is in no room, until the teacher adds him."""
RIGHTS = {
    # Every member reads. A muted one has neither of the roles that may write.
    "subscribe": ["class.{room}.*", "class-typing.{room}.*"],
    "publish": [
        "class.{room:teacher}.{sub}",
        "class.{room:pupil}.{sub}",
        "class-typing.{room:teacher}.{sub}",
        "class-typing.{room:pupil}.{sub}",
    ],
    "delete": ["class.{room}.{sub}", "class.{room:teacher}.*"],  # a member recalls, and a teacher removes any message
    "table_read": ["last-read:{sub}"],
    "table_write": ["last-read:{sub}", "push.rooms:{room:teacher}"],  # a teacher changes the members of the room
    "push": True,
}
CHAT = "class.*.*"
NOTIFIED = "class-notified"
"""The table that has, by the seq of a message, the users who were notified of it."""


def set_up(client: lanyinglog.sync.Client) -> None:
    """Gives the rooms their first members, and one of them more history than a page holds."""
    client.ask("log_create", name="class-typing", filters=["class-typing.>"], age_s=60)  # it is not worth keeping
    for room, members in ROOMS.items():
        client.rooms.add_many((room, user, role) for user, role in members.items())
    client.push.set_category("课堂")
    client.set_table(NOTIFIED, max_age=28 * 86_400)
    teacher, pupil = (lanyinglog.room_topic("class.{room}.{sub}", "三年级", user) for user in ("王老师", "李娜"))
    lesson = []
    for a in range(2, 10):
        for b in range(a, 10):
            lesson += [(teacher, f"{a} × {b} 等于几"), (pupil, f"{a * b}")]
    client.publish_once("classroom-lesson", lesson)


def print_links(client: lanyinglog.sync.Client, page: str) -> None:
    """A real school makes its key once (docs/tokens.md), and signs a token when it has checked a user's password."""
    private, public = new_key()
    client.ask("key_set", key="classroom", public=public, **RIGHTS)
    for user in USERS:
        token = lanyinglog.sign_token(private, user, key="classroom", cluster=client.cluster_name(), life=8 * 3600)
        print(f"{user}\n{page}#{token}\n", flush=True)


def notify_members(client: lanyinglog.sync.Client, job: lanyinglog.Job, result: Transaction, page: str) -> None:
    """Tells a room what its teacher writes. An open page confirms that, so only those who are away are woken.

    One transaction holds a class. docs/rooms.md has a worker for rooms of more than 500 members.
    """
    _, room, author = map(unquote, job.topic.split("."))
    members, text = client.rooms.members(room), job.payload.decode(errors="replace")[:200]
    if members.pop(author, None) != "teacher":
        return
    result.put(NOTIFIED, str(job.seq), list(members))
    for user in members:
        title, url = f"{room} · {author}", f"{page}?room={quote(room)}"
        result.notify(user, title, body=text, url=url, category="课堂", collapse=room)


def withdraw_notifications(client: lanyinglog.sync.Client, seq: str, result: Transaction) -> None:
    """Takes back the notifications of a deleted message, because they have its text."""
    row = client.table(NOTIFIED).get(seq)
    if row is None:
        return
    # The messages of a transaction have consecutive timestamps, and the notifications followed the row.
    for timestamp, user in enumerate(row.json(), start=row.timestamp + 1):
        result.withdraw(user, lanyinglog.notification_id(timestamp))
    result.delete(NOTIFIED, seq)


def main(server: str = "127.0.0.1:7420") -> None:
    page = f"http://127.0.0.1:{(urlsplit(f'//{server}').port or 7420) + 300}/classroom.html"
    with lanyinglog.sync.connect(server) as client:
        set_up(client)
        with client.work("class-notifier", [CHAT, f"$sys.deleted.{CHAT}"], mode="exclusive", start="new") as jobs:
            print_links(client, page)
            for job in jobs:
                with jobs.transaction(job) as result:  # each member is notified once, whatever fails
                    if job.topic.startswith("$sys.deleted."):
                        withdraw_notifications(client, job.text, result)
                    else:
                        notify_members(client, job, result, page)


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        main(*sys.argv[1:2])
