"""Three recipes for a shop or a class. Copy what you need: each function takes a client from `lanyinglog.sync`."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterator
from email.message import EmailMessage

from lanyinglog import Conflict, Job, Row, room_topic, topic_token
from lanyinglog.sync import BatchBuilder, Client


# -------------------------------------------------------------------------------- a seat that is held for ten minutes
def set_up_holds(client: Client, seconds: int = 600) -> None:
    """Run it once, as an administrator. A page that watches the table sees each seat become free."""
    client.set_table("holds", max_age=seconds)


def hold_seat(client: Client, seat: str, user: str) -> bool:
    """Returns False if the seat is held or sold."""
    try:
        with client.batch() as batch:
            batch.require_row("holds", seat, seq=0)
            batch.require_row("tickets", seat, seq=0)
            batch.put("holds", seat, user)
    except Conflict:
        return False
    return True


def buy_seat(client: Client, seat: str, user: str) -> bool:
    """Returns whether the user has the ticket. It is safe to repeat. The hold either expires or is sold, never both."""

    def buy(hold: Row | None, batch: BatchBuilder) -> None:
        if hold and hold.text == user:
            batch.delete("holds", seat)
            batch.put("tickets", seat, user)

    client.transact("holds", seat, buy)
    ticket = client.table("tickets").get(seat)
    return ticket is not None and ticket.text == user


# ------------------------------------------------ unread counts that skip one's own messages and follow other devices
def mark_read(client: Client, room: str, user: str, seq: int) -> None:
    """Moves the user's mark to ``seq``, and tells the other devices. A device that lags can't move it back."""
    key = room_topic("{sub}.{room}", room, user)

    def advance(mark: Row | None, batch: BatchBuilder) -> None:
        if mark is None or int(mark.value) < seq:
            batch.put("read-marks", key, str(seq))
            batch.add(f"read.{key}", b"")

    client.transact("read-marks", key, advance)


def unread_counts(client: Client, room: str, user: str) -> Iterator[int]:
    """Yields the number of unread messages, up to 100, now and whenever it may have changed."""
    key, chat = room_topic("{sub}.{room}", room, user), room_topic("room.{room}.chat", room)
    of_all, own = f"{chat}.*", f"{chat}.{topic_token(user)}"
    seq = client.newest_seq()
    with client.subscribe([of_all, f"$sys.deleted.{of_all}", f"read.{key}"], start=seq + 1) as changes:
        while True:
            mark = client.table("read-marks").get(key)
            last_read = int(mark.value) if mark else 0
            own_count = client.count(own, after=last_read)
            yield max(0, client.count(of_all, after=last_read, limit=own_count + 100) - own_count)
            seq = changes.next_batch()[-1].seq


# ------------------------------------------------------------------------- an e-mail if a notification stays unread
def notify_or_mail(client: Client, user: str, address: str, title: str, after_s: float = 3600) -> str:
    """The reminder is stored first, so that a crash can't leave a notification without one."""
    id = secrets.token_hex(8)
    client.publish_later("reminders", {"id": id, "user": user, "to": address, "title": title}, delay=after_s)
    return client.notify(user, title, data={"reminder": id})


def mail_if_unread(client: Client, job: Job, send: Callable[[EmailMessage], object]) -> None:
    """Call it for each job of ``client.work("mailer", "reminders")``, with ``send_message`` of an `smtplib.SMTP`.

    It also mails what the inbox lacks, as when no pusher runs. After a crash, a mail may be sent twice.
    """
    with job:  # if sending fails, the job is retried
        due = job.json()
        inbox = client.push.inbox(due["user"])
        if not any(entry.read and entry.notification.data == {"reminder": due["id"]} for entry in inbox):
            mail = EmailMessage()
            mail["From"], mail["To"], mail["Subject"] = "shop@shop.example", due["to"], " ".join(due["title"].split())
            mail["Message-ID"] = f"<{due['id']}@shop.example>"  # lets the receiver recognise a second copy
            mail.set_content(due["title"])
            send(mail)
