"""A buyer who is erased as docs/erasure.md says leaves no text or token on any node, and all orders stay.

She has lines in a room, one with a dead letter and one with a preview in another member's inbox, and a review, a
device, notifications, rows and orders. All that is in compressed blocks when she asks to be erased. After the guide's
steps, the clocks of the nodes and the pusher move to the time that the commands have named.
"""

from __future__ import annotations

import json
import mmap
import os
import re
import secrets
import shlex
import subprocess
import time
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

import zstandard

import lanyinglog
from acceptance.assertions import require
from acceptance.cluster import COMMAND_S_MAX, POLL_S, Cluster, command, run_cli, running
from acceptance.scale import Scale
from lanyinglog import sync
from lanyinglog.net.address import WEB_PORT_OFFSET

BUYER, FRIEND, ROOM = "李娜", "ben", "tea"
ESCAPED = lanyinglog.topic_token(BUYER)
CHAT = f"room.{ROOM}.chat.{ESCAPED}"
MESSAGES = ("rejected line", "review", "own message")
"""What only her purged and deleted messages and their dead letters have. It needs no rule to be erased."""
EXPIRING = ("previewed line", "device token", "notification", "delayed notification", "old row", "row", "own row")
TOPICS = (">", "$dead.>", "$push.>", "$sys.>", "$table.push.>", "$table.profiles", "$table.carts")
WAIT_S = 60
_ZSTD_FRAME = re.compile(re.escape(zstandard.FRAME_HEADER))
_FRAME_BYTES_MAX = 1 << 20


def run(scale: Scale) -> dict[str, Any]:
    with running(started=False) as cluster:
        clock_file = _start_with_aged_clock(cluster)
        with sync.connect(cluster.servers, timeout=WAIT_S) as client:
            shop = _Shop(cluster, client)
            shop.fill(orders=scale.pick(20_000, 1_000))
            kept = shop.kept_messages()
            shop.compact()
            for node, contents in shop.files_by_node():
                require(shop.found_in(contents) == shop.texts.keys(), f"the search misses some of her data on {node}")
                in_frames = shop.found_in(frame for content in contents for frame in _zstd_frames(content))
                require(in_frames >= set(MESSAGES), f"her messages are not in the compressed blocks of {node}")

            erased_by = shop.follow_the_guide()
            shop.require_erased(MESSAGES)

            ahead_s = int(erased_by - time.time())
            _age(cluster, clock_file, ahead_s)
            _wait_until(lambda: not shop.found_in(shop.messages()), "her data has not expired")
            shop.compact()
            shop.require_erased(shop.texts)
            shop.require_others_intact(kept)
    return {"erased_after_days": round(ahead_s / 86_400, 2), "kept_messages": len(kept)}


def _start_with_aged_clock(cluster: Cluster) -> Path:
    """Starts the nodes and a pusher. Returns the file that says by how many seconds their clocks are ahead."""
    clock_file = cluster.directory / "clock"
    clock_file.write_bytes(bytes(8))
    paths = [str(Path(__file__).parents[1] / "aged_clock"), os.environ.get("PYTHONPATH")]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, paths)), "AGED_CLOCK_FILE": str(clock_file)}
    start = command("cluster", "start", "--dir", str(cluster.directory), "--timeout", str(WAIT_S))
    started = subprocess.run(start, env=environment, capture_output=True, text=True, timeout=COMMAND_S_MAX, check=False)
    require(started.returncode == 0, f"the cluster did not start: {started.stderr}")
    return clock_file


def _age(cluster: Cluster, clock_file: Path, ahead_s: int) -> None:
    leader = cluster.leader(timeout_s=WAIT_S)["node"]
    with clock_file.open("r+b") as file, mmap.mmap(file.fileno(), 8) as shared:
        memoryview(shared).cast("q")[0] = ahead_s
    # All timeouts end at once, which causes an election. Another leader would watch its clock for an hour first.
    run_cli("cluster", "transfer", "--to", leader, "--server", cluster.server_list, "--timeout", str(WAIT_S))


class _Shop:
    """A log without limits. ``texts`` has a random text for each kind of the buyer's data."""

    def __init__(self, cluster: Cluster, client: sync.Client) -> None:
        self._cluster, self._client = cluster, client
        self.texts = {kind: secrets.token_hex(12) for kind in (*MESSAGES, *EXPIRING)}
        self._review_seq = 0

    def _run(self, line: str) -> list[dict[str, Any]]:
        result = run_cli(*shlex.split(line), "--server", self._cluster.server_list, "--timeout", str(WAIT_S))
        return [json.loads(row) for row in result.stdout.splitlines()]

    def compact(self) -> None:
        self._run("log compact")

    # --------------------------------------------------------------------------------------------------- before erasure
    def fill(self, *, orders: int) -> None:
        client, texts = self._client, self.texts
        client.rooms.add(ROOM, [BUYER, FRIEND])
        buyers = (ESCAPED, FRIEND)
        client.publish_batch([(f"orders.{buyers[number % 2]}", b"order %d" % number) for number in range(orders)])
        self._write_with_her_token()
        self._chat()
        self._review_seq = client.publish("reviews", texts["review"]).seq
        client.publish("reviews", "Good tea")
        for kind in ("old row", "row"):
            client.table("profiles").put(ESCAPED, texts[kind])
        client.table("profiles").put(FRIEND, "1 High Street")
        self._notify()
        # A compaction ends at the newest hidden message, so this one gets all of the above into blocks.
        client.publish("draft", "x")
        client.purge("draft")

    def _write_with_her_token(self) -> None:
        key_file = self._cluster.directory / "web.pem"
        self._run(f"key add web --file {key_file} --push --publish user.{{sub}}.> --table-write carts:{{sub}}")
        token = lanyinglog.sign_token(key_file, BUYER, key="web", cluster=self._client.cluster_name())
        for method, path, kind in (
            ("POST", f"topics/user.{quote(ESCAPED)}.support", "own message"),
            ("PUT", f"tables/carts/{quote(ESCAPED)}", "own row"),
        ):
            url = f"http://127.0.0.1:{self._cluster.port + WEB_PORT_OFFSET}/v1/{path}"
            headers = {"Authorization": f"Bearer {token}", "Content-Type": "text/plain"}
            request = urllib.request.Request(url, self.texts[kind].encode(), headers, method=method)
            urllib.request.urlopen(request, timeout=WAIT_S).close()

    def _chat(self) -> None:
        client = self._client
        with client.work("chat-push", "room.*.chat.*") as jobs:
            client.publish(CHAT, self.texts["rejected line"])
            jobs.next_job(WAIT_S).reject("it can't be translated")
            for topic, text, author, reader in (
                (f"room.{ROOM}.chat.{FRIEND}", "Which tea?", FRIEND, BUYER),
                (CHAT, self.texts["previewed line"], BUYER, FRIEND),
            ):
                client.publish(topic, text)
                with jobs.transaction(jobs.next_job(WAIT_S)) as result:
                    result.notify(reader, f"{author} in {ROOM}", body=text, collapse=ROOM, wake_after=0)
        _wait_until(lambda: client.history("$dead.chat-push").messages, "her line has no dead letter")

    def _notify(self) -> None:
        client, texts = self._client, self.texts
        run_cli("provider", "add", "console", "--dir", str(self._cluster.directory))
        _wait_until(lambda: "console" in client.push.providers(), "the pusher lacks its provider")
        client.push.register(BUYER, "console", texts["device token"], wait=WAIT_S)
        client.publish_batch_later([lanyinglog.notification(BUYER, texts["delayed notification"])], delay=90 * 86_400)
        client.notify(FRIEND, "Shipped", wake_after=0)
        id = client.notify(BUYER, "Shipped", body=texts["notification"], wake_after=0)
        _wait_until(lambda: "sent" in client.push.why(BUYER, id).summary, "her device has not been woken")
        _wait_until(lambda: len(client.push.inbox(FRIEND)) == 2, "her friend lacks a notification")

    def kept_messages(self) -> list[tuple[int, str, bytes]]:
        """All orders, and what others have written."""
        messages = self._read(("orders.>", f"room.{ROOM}.chat.{FRIEND}", "reviews"))
        return [(message.seq, message.topic, message.payload) for message in messages if not self._is_review(message)]

    def _is_review(self, message: lanyinglog.Message) -> bool:
        return message.seq == self._review_seq

    # -------------------------------------------------------------------------------------------------------- the guide
    def follow_the_guide(self) -> float:
        """Takes the steps of docs/erasure.md. Returns the latest ``erased_by``, in seconds since the epoch."""
        client = self._client
        for table in ("profiles", "carts"):
            self._run(f"log set --topics $table.{table} --max-age 28d")
        self._run(f"key revoke web --user {BUYER}")
        for room in client.rooms.of(BUYER):
            for member in client.rooms.members(room):
                for entry in client.push.inbox(member):
                    if entry.notification.title == f"{BUYER} in {room}":
                        client.withdraw(member, entry.id)
        self._run(f"key free web --user {BUYER} --yes")
        self._run(f"table delete profiles {ESCAPED}")
        results = self._run(f"user forget {BUYER} --yes")
        results += self._run(f"log purge user.{ESCAPED}.> --yes")
        results += self._run(f"log purge room.*.chat.{ESCAPED} --yes")
        results += self._run(f"delete reviews {self._review_seq} --yes")
        self.compact()
        require(all(result["erased_by"] for result in results), f"a command names no time of erasure: {results}")
        return max(datetime.fromisoformat(result["erased_by"]).timestamp() for result in results)

    # ---------------------------------------------------------------------------------------------------- what is left
    def require_erased(self, kinds: Iterable[str]) -> None:
        places = [("the log's messages", self.messages()), ("the log's rows", self._rows()), *self.files_by_node()]
        for place, contents in places:
            left = self.found_in(contents).intersection(kinds)
            require(not left, f"she is not erased from {place}: {', '.join(sorted(left))}")

    def require_others_intact(self, kept: list[tuple[int, str, bytes]]) -> None:
        client = self._client
        require(self.kept_messages() == kept, "orders, or messages of others, have changed")
        require(list(client.rooms.members(ROOM)) == [FRIEND], "the room has the wrong members")
        require([row.key for row in client.table("profiles").scan()] == [FRIEND], "the wrong profiles are left")
        require(
            [entry.notification.title for entry in client.push.inbox(FRIEND)] == ["Shipped"],
            "her friend's inbox is wrong",
        )

    def found_in(self, contents: Iterable[bytes]) -> set[str]:
        """The kinds of her data that ``contents`` have, in plain or compressed form."""
        found: set[str] = set()
        for content in contents:
            found.update(kind for kind, text in self.texts.items() if text.encode() in content)
            found.update(self.found_in(_zstd_frames(content)))
        return found

    def messages(self) -> list[bytes]:
        return [message.payload for message in self._read(TOPICS)]

    def _read(self, filters: tuple[str, ...]) -> list[lanyinglog.Message]:
        with self._client.subscribe(filters, start="first", until="last", skip_expired=True) as messages:
            return list(messages)

    def _rows(self) -> list[bytes]:
        tables = [self._client.table(listed.table) for listed in self._client.tables()]
        return [row.key.encode() + row.value for table in tables for row in table.scan()]

    def files_by_node(self) -> Iterator[tuple[str, list[bytes]]]:
        """The contents of all files of each node, including free pages and its log lines."""
        for row in self._cluster.wait_converged(timeout_s=WAIT_S):
            contents = []
            for path in (self._cluster.directory / row["node"]).rglob("*"):
                with suppress(FileNotFoundError, IsADirectoryError):  # the topic index replaces its files
                    contents.append(path.read_bytes())
            yield row["node"], contents


def _zstd_frames(content: bytes) -> Iterator[bytes]:
    """Decompresses whatever begins like a zstd frame in ``content``, whether or not a node could still reach it."""
    for found in _ZSTD_FRAME.finditer(content):
        frame = content[found.start() : found.start() + _FRAME_BYTES_MAX]
        with suppress(zstandard.ZstdError):
            yield zstandard.ZstdDecompressor().decompressobj().decompress(frame)


def _wait_until(holds: Callable[[], object], problem: str) -> None:
    deadline = time.monotonic() + WAIT_S
    while not holds():
        require(time.monotonic() < deadline, f"{problem} after {WAIT_S} s")
        time.sleep(4 * POLL_S)
