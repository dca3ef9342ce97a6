"""The history: every operation with its time and its outcome, one JSON object a line, written when it ends.

Times are nanoseconds on the monotonic clock since the run began. A message's id says its lane, counter, topic and
payload (`message_ids`). Outcomes are Jepsen's: ``ok``, ``fail`` (it did not happen and never will) and ``info`` (nobody
knows).

- ``publish``: one batch with the messages ``id .. id+n-1``. ``r`` is the outcome. With ok it has ``seq`` and ``ts`` of
  the first message, and perhaps ``dup``. Otherwise ``e`` is the error's code.
- ``again``: an acknowledged batch that was sent once more, with the same fields. ``seq`` is 0 if the log has forgotten
  the producer.
- ``poll``: subscription ``s`` returned everything that matches in ``after+1 .. through``. Node ``at`` served it.
  ``filter`` is a topic's number, or -1 for all. ``runs`` has the messages.
- ``latest``: a read up to the newest message (``until``), by a client that had seen ``acked`` acknowledged, with
  ``runs``.

- ``job``: the worker ``w`` of group ``g`` began message ``seq``. ``r`` is how it ended (`JOB_RESULTS`), and was sent at
  ``t1``. From ``c`` on the worker knew that this was committed. ``c`` is 0 if it never knew, or if the message was
  not its own any more.
- ``job_read``: a worker that had been given message ``seq`` read a table ``as_of`` a seq.
- ``push``: the mock of ``provider`` took the notification ``id`` for the device of ``user``. With ``renewed``, the
  vendor's quota had been renewed by then.
- ``webhook``: the webhook's receiver took message ``seq``.
- ``pusher-faults``: how often pushers were ``killed`` and ``frozen``.
- ``mqtt-subscribe``, ``mqtt-resume``, ``mqtt-receive``: an MQTT client was granted ``qos``; was told whether its
  session is ``present``; got the message ``id``, perhaps with ``dup``. Its ``publish`` has no seq, and may be stored
  ``sends`` times.
- ``write``: write ``id`` gives rows of ``table`` the values in ``set``, if those in ``if`` have these seqs. With ok it
  has the first ``seq``. ``conflict`` has the key and the seq that a `Conflict` named. A ``transfer`` is the payer, the
  payee and the amount, and a worker's has the seq of its ``order``.
- ``rows``: a read of ``table``, perhaps ``linearizable``. ``rows`` has the seq and value of each key, or 0 and no text.
  ``http`` is the server of a read over HTTP.
- ``room-push``, ``room-receive``: ``user`` got the messages ``ids``, on TCP as all of ``room`` in ``after+1 ..
  through``, or on MQTT. ``room-subscribed`` is a SUBACK.
- ``room-refused``: ``user`` was forbidden the ``right`` in ``room``. It had asked after seq ``acked`` was acknowledged.
- ``purge``: the topic with the number ``topic`` was purged, with the outcome ``r``.
- ``expired``: the expiring messages up to ``seq`` have expired, and no later one will. Each node has applied that, and
  all purges, before a poll that begins after ``t1``.

A run is ``[seq, ts, id, n]``: ``n`` messages whose seqs, timestamps and ids all rise by one. A message that no workload
wrote has id -1. ``w`` is the worker, or for writers the lane.

`History` has all of it in columns. Two million operations take some 300 MB, and one pass over them takes a second or
two.
"""

from __future__ import annotations

import json
from array import array
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from suite.message_ids import GROUPS, log_of

OK, FAIL, INFO = 0, 1, 2
RESULTS = ("ok", "fail", "info")
EVERY_TOPIC = -1
FOREIGN = -1
_GROUPS = tuple(GROUPS)
FORGOTTEN = "producer_unknown"
"""The error of a log that has forgotten the producer."""
JOB_RESULTS = ACK, FAILED, REJECTED, RELEASED, NOTHING = ("ack", "fail", "reject", "release", "nothing")
"""The result that a worker reported for a job, or ``nothing`` if it crashed first."""
TABLES = BANK, REGISTER = ("bank", "register")
"""Each belongs to the workload of that name."""
WHOLE_TABLE = "*"
"""In place of a key: the condition that the table's topic has no later message."""
ACCOUNTS, OPENING_BALANCE = ("a", "b", "c", "d", "e", "f"), 100

Line = dict[str, Any]


def balance_of(value: str) -> int:
    """The balance in the value of an account's row, which is empty before its first transfer."""
    return int(value.partition(" ")[2]) if value else OPENING_BALANCE


class Publish(NamedTuple):
    """One publish. ``again`` means that it repeats an acknowledged one. ``seq`` and ``ts`` are 0 unless it is ok."""

    t0: int
    t1: int
    worker: int
    result: int
    identity: int
    count: int
    seq: int
    ts: int
    again: bool


class Run(NamedTuple):
    """Consecutive messages that were read, whose seqs, timestamps and ids all rise by one."""

    seq: int
    ts: int
    identity: int
    count: int


class Poll(NamedTuple):
    """The result of one read. ``acked`` is 0 for a ``poll``. For a ``latest`` it is the seq that the client had seen
    acknowledged."""

    t0: int
    t1: int
    worker: int
    subscription: int
    at: str
    filter: int
    after: int
    through: int
    acked: int
    runs: tuple[Run, ...]


class Attempt(NamedTuple):
    """One worker's attempt at one message."""

    seq: int
    t0: int
    t1: int
    confirmed: int
    worker: int
    group: int
    result: int
    identity: int


class MqttDelivery(NamedTuple):
    """A message that an MQTT subscriber got from the node ``at``."""

    t1: int
    at: str
    identity: int
    dup: bool


class History:
    """All operations as columns, in the order in which they ended."""

    def __init__(self) -> None:
        self._publishes = [array(code) for code in "qqLBqHqQB"]
        self._polls = [array(code) for code in "qqLLBhqqqQ"]  # the last column says where the runs of a poll end
        self._runs = [array(code) for code in "qqqL"]
        self._publish_appends = [column.append for column in self._publishes]  # looked up once, used millions of times
        self._run_appends = [column.append for column in self._runs]
        self.jobs = [array(code) for code in "qqqqQBBq"]
        """The columns of all `Attempt`."""
        self.job_reads: list[dict[str, Any]] = []
        self._nodes: list[str] = []
        self.forgotten: list[int] = []
        """The positions of the retries that were rejected with `FORGOTTEN`."""
        self.errors: dict[str, int] = {}
        """The number of failed operations by error code."""
        self.pushes: set[tuple[str, str, str]] = set()
        """The id, user and provider of each."""
        self.pushes_before_renewal: set[tuple[str, str, str]] = set()
        self.webhooks: set[int] = set()
        self.pusher_faults: dict[str, int] | None = None
        """None if no pusher has run."""
        self.sends: dict[int, int] = {}
        """How often a message was sent at QoS 1, by its id, if more than once."""
        self.mqtt_subscribers: dict[int, int] = {}
        """The QoS of each, by its lane."""
        self.mqtt_deliveries: dict[int, list[MqttDelivery]] = {}
        self.mqtt_resumes: list[dict[str, Any]] = []
        self.writes: dict[str, list[Line]] = {}
        """The writes of rows, by table."""
        self.row_reads: dict[str, list[Line]] = {}
        self.room_lines: list[Line] = []
        self.purges: list[Line] = []
        self.expired: Line | None = None

    @property
    def publishes(self) -> int:
        return len(self._publishes[0])

    @property
    def polls(self) -> int:
        return len(self._polls[0])

    def add_publish(self, one: Publish) -> None:
        for column, value in zip(self._publishes, one, strict=True):
            column.append(value)

    def add_poll(self, one: Poll) -> None:
        if one.at not in self._nodes:
            self._nodes.append(one.at)
        seqs, stamps, ids, counts = self._run_appends
        for seq, stamp, identity, count in one.runs:
            seqs(seq)
            stamps(stamp)
            ids(identity)
            counts(count)
        position = self._nodes.index(one.at)
        end = len(self._runs[0])
        values = (one.t0, one.t1, one.worker, one.subscription, position, one.filter, one.after, one.through, one.acked)
        for column, number in zip(self._polls, (*values, end), strict=True):
            column.append(number)

    def publish(self, position: int) -> Publish:
        """The publish at this position."""
        *values, again = (column[position] for column in self._publishes)
        return Publish(*values, again=bool(again))

    def iter_publishes(self) -> Iterator[tuple[int, int, int, int, int, int, int, int, int]]:
        """All publishes as plain tuples in the order of the fields, which takes a quarter of the time of objects."""
        return zip(*self._publishes, strict=True)

    def poll(self, position: int) -> Poll:
        """The poll at this position."""
        *values, end = (column[position] for column in self._polls)
        start = self._polls[-1][position - 1] if position else 0
        runs = tuple(Run(*(column[i] for column in self._runs)) for i in range(start, end))
        t0, t1, worker, subscription, node, topic, after, through, acked = values
        return Poll(t0, t1, worker, subscription, self._nodes[node], topic, after, through, acked, runs)

    def poll_row(self, position: int) -> tuple[int, int, int, int, int, int, int, int, int, int, int]:
        """t0, t1, worker, subscription, node, filter, after, through, acked, first run, end of runs."""
        start = self._polls[-1][position - 1] if position else 0
        values = tuple(column[position] for column in self._polls)
        return (*values[:-1], start, values[-1])  # type: ignore[return-value]

    def run_columns(self) -> tuple[array[int], ...]:
        """seq, ts, id and count of all runs."""
        return tuple(self._runs)

    # ------------------------------------------------------------------------------------------------------- lines
    def add(self, line: dict[str, Any]) -> None:
        """Adds one line of a history file."""
        if line["f"] in ("publish", "again"):
            self._add_publish_line(line)
        elif line["f"] in ("poll", "latest"):
            self._add_poll_line(line)
        elif line["f"] == "job":
            group, result = _GROUPS.index(line["g"]), JOB_RESULTS.index(line["r"])
            self.add_job(Attempt(line["seq"], line["t0"], line["t1"], line["c"], line["w"], group, result, line["id"]))
        elif line["f"] == "job_read":
            self.job_reads.append(line)
        elif line["f"] == "write":
            self.writes.setdefault(line["table"], []).append(line)
        elif line["f"] == "rows":
            self.row_reads.setdefault(line["table"], []).append(line)
        elif line["f"].startswith("room-"):
            self.room_lines.append(line)
        elif line["f"] == "purge":
            self.purges.append(line)
        elif line["f"] == "expired":
            self.expired = line
        elif line["f"] == "push":
            self.pushes.add(push := (line["id"], line["user"], line["provider"]))
            if not line.get("renewed"):
                self.pushes_before_renewal.add(push)
        elif line["f"] == "webhook":
            self.webhooks.add(line["seq"])
        elif line["f"] == "pusher-faults":
            self.pusher_faults = {name: count for name, count in line.items() if name != "f"}
        elif line["f"] == "mqtt-receive":
            delivery = MqttDelivery(line["t1"], line["at"], line["id"], line["dup"])
            self.mqtt_deliveries.setdefault(line["w"], []).append(delivery)
        elif line["f"] == "mqtt-subscribe":
            self.mqtt_subscribers[line["w"]] = line["qos"]
        elif line["f"] == "mqtt-resume":
            self.mqtt_resumes.append(line)

    def add_job(self, one: Attempt) -> None:
        for column, value in zip(self.jobs, one, strict=True):
            column.append(value)

    def _add_publish_line(self, line: dict[str, Any]) -> None:
        result = RESULTS.index(line["r"])
        if result != OK:
            self.errors[line["e"]] = self.errors.get(line["e"], 0) + 1
            if line["f"] == "again" and line["e"] == FORGOTTEN:
                self.forgotten.append(self.publishes)
        if line.get("sends", 1) > 1:
            self.sends[line["id"]] = line["sends"]
        t0, t1, worker, results, ids, counts, seqs, stamps, again = self._publish_appends
        t0(line["t0"])
        t1(line["t1"])
        worker(line["w"])
        results(result)
        ids(line["id"])
        counts(line["n"])
        seqs(line.get("seq", 0))
        stamps(line.get("ts", 0))
        again(line["f"] == "again")

    def _add_poll_line(self, line: dict[str, Any]) -> None:
        latest = line["f"] == "latest"
        self.add_poll(
            Poll(
                line["t0"],
                line["t1"],
                line["w"],
                line.get("s", 0),
                line["at"],
                line.get("filter", EVERY_TOPIC),
                line["acked"] - 1 if latest else line["after"],
                line["until"] if latest else line["through"],
                line["acked"] if latest else 0,
                line["runs"],
            )
        )


def load(files: Iterable[Path]) -> History:
    """Reads the history of ``main`` in ``files``."""
    return load_logs(files)[0]


def load_logs(files: Iterable[Path]) -> defaultdict[int, History]:
    """Reads the history of each log, by its number. The last line of a killed writer may be cut off, and is ignored."""
    histories: defaultdict[int, History] = defaultdict(History)
    for file in files:
        with file.open("rb") as lines:
            for line in lines:
                if line.endswith(b"\n"):
                    values = json.loads(line)
                    # The number of a job's worker is no lane, and all groups are in main.
                    histories[0 if values["f"] == "job" else log_of(values.get("w", 0))].add(values)
    return histories


class Recorder:
    """Writes a history file, some kilobytes at a time."""

    def __init__(self, file: Path) -> None:
        self._file = file.open("w", buffering=1 << 16)

    def write(self, line: dict[str, Any]) -> None:
        """Adds one operation that has ended."""
        self._file.write(json.dumps(line, separators=(",", ":")) + "\n")

    def close(self) -> None:
        self._file.close()
