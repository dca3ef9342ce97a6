"""The backend and the teacher of the class chat, on three real nodes with two logs."""

from __future__ import annotations

import json
import os
import runpy
import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import jwt
from support.cli_process import Cluster, run
from support.ports import free_port
from web.node import ROOT, start

import lanyinglog.sync
from lanyinglog.access.tokens import new_key

CLASSROOM = runpy.run_path(str(ROOT / "docs/examples/classroom.py"))
ROOM, PUPIL = "三年级", "李娜"
TROUBLES = ["none", "leader dies", "new token", "background"]


@contextmanager
def open_school(directory: Path) -> Iterator[School]:
    cluster = Cluster(directory, free_port(), with_pusher=True)
    try:
        assert cluster.start().code == 0
        assert run("provider", "add", "console", "--dir", str(directory)).code == 0
        with lanyinglog.sync.connect([f"127.0.0.1:{cluster.port + index}" for index in range(3)], timeout=60) as client:
            client.ask("log_create", name="class-typing", filters=["class-typing.>"])
            client.rooms.add_many((ROOM, user, role) for user, role in CLASSROOM["ROOMS"][ROOM].items())
            yield School(cluster, client)
    finally:
        cluster.stop()


class School:
    def __init__(self, cluster: Cluster, client: lanyinglog.sync.Client) -> None:
        self._cluster, self._client = cluster, client
        self._ports = [cluster.port + 200 + index for index in range(3)]
        self._topics: list[str] = []
        everything = {right: [">"] for right in ("publish", "subscribe", "groups", "table_read")}
        everything["publish"].append("$push.notify")
        self._administrator = self._new_token("office", admin=True, push=True, **everything)
        self._token = self._new_token("classroom", **CLASSROOM["RIGHTS"])

    def run(self, script: str, *arguments: str) -> Any:
        """Answers the questions of an app (school.mjs), and returns its result."""
        with start(f"apps/{script}", ",".join(f"ws://127.0.0.1:{port}" for port in self._ports), *arguments) as app:
            try:
                for line in map(json.loads, app.stdout):
                    if "result" in line:
                        app.wait()
                        return line["result"]
                    print(self._answer(line["question"]), file=app.stdin, flush=True)
            finally:
                app.kill()
        raise AssertionError("the app failed: see its stderr")

    def check_chat(self, seen: dict[str, Any]) -> None:
        """Compares the result of class_chat.mjs with the log."""
        with self._client.subscribe("class.>", until="last") as messages:
            stored = [message.payload.decode() for message in messages]
        assert seen["chat"] == stored
        assert [text for text in stored if text not in TROUBLES] == [*seen["sent"], "再见"]
        assert [text for text in stored if text in TROUBLES] == seen["typing"] == seen["inbox"] == TROUBLES
        assert sorted(seen["members"]) == sorted(CLASSROOM["ROOMS"][ROOM])
        assert seen["lastRead"] == TROUBLES[-1]
        deadline = time.monotonic() + 60
        while self._client.push.devices(PUPIL):
            assert time.monotonic() < deadline, "the phone is still registered"
            time.sleep(0.1)

    def _answer(self, question: str) -> str:
        match question:
            case "administrator":
                return self._administrator
            case "one more right":
                self._topics.append(f"right.{len(self._topics)}")
                return self._new_token(f"rights-{len(self._topics)}", subscribe=self._topics)
            case "leader dies":
                leader = self._leader_of_main()
                os.kill(leader["pid"], signal.SIGKILL)
                del self._ports[int(leader["node"][1:]) - 1]
            case "new token":
                self._token = self._new_token("next-term", **CLASSROOM["RIGHTS"])
                self._client.ask("key_remove", key="classroom")
        if question in TROUBLES:
            self._client.publish(lanyinglog.room_topic("class.{room}.{sub}", ROOM, "王老师"), question)
            self._client.notify(PUPIL, question)
        return self._token

    def _leader_of_main(self) -> dict[str, Any]:
        while True:
            self._client.ask("tables")  # it fails if no leader appears
            for row in self._cluster.status().rows:
                if row["role"] == "leader" and row.get("log", "main") == "main":
                    return row

    def _new_token(self, key: str, **rights: object) -> str:
        private, public = new_key()
        cluster, now = self._client.ask("key_set", key=key, public=public, **rights)["cluster"], int(time.time())
        claims = {"iss": key, "aud": cluster, "sub": PUPIL, "iat": now, "exp": now + 3600}
        return jwt.encode(claims, private, algorithm="ES256")
