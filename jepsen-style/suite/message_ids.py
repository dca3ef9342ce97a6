"""Derives each workload message from its id, so that any reader can verify it.

A message's id is ``lane << 32 | counter``. A lane is a sequential writer, like a process in Jepsen, and its counter
starts at 0. Topic, key and payload are functions of the id, so the history need not store them.
"""

from __future__ import annotations

from lanyinglog.format.topics import topic_token

COUNTER_BITS = 32
_COUNTER_MASK = (1 << COUNTER_BITS) - 1
TOPICS = 12
_FILLER = bytes(range(33, 127)) * 4
SPREAD = 1 << 15
"""Lanes from this number on spread their messages over all topics. The others use one topic."""
QUEUE, PIPELINE, RESULTS, KEYED = 4 << 12, 5 << 12, 6 << 12, 7 << 12
"""Lanes from each of these on have a topic of their own, because the messages are for groups. The results of the
pipeline have the lanes of their inputs, moved from `PIPELINE` to `RESULTS`."""
MQTT_LANES = {1: 6 << 11, 2: 7 << 11}
"""The first lane of the MQTT clients of each QoS. They share two topics, so that other load does not swamp them."""
_MQTT, _MQTT_TOPICS = MQTT_LANES[1], TOPICS + 4
ORDERS, _ORDERS_TOPIC = 11 << 10, TOPICS + 8
"""The lanes from this one up to those of MQTT publish the orders of the bank."""
MATCHER_LANES, _MATCHER_TOPIC = range(11_200, ORDERS), TOPICS + 9
"""They publish the orders for the matchers."""
ROOM_LANES = range(10_500, 11_000)
"""Each publishes in one of the `ROOMS`."""
ROOMS, SPEAKER = ("lobby", "7b", "7b.>", "三年级"), "speaker"
ROOM_TOPICS = tuple(f"suite.room.{topic_token(room)}.chat" for room in ROOMS)
_KEYS, _FEW_KEYS = 40, 10
LOG_LANES = 1 << 20
"""Each log has this many lanes, ``main`` first. The topics of another log begin with its name."""


def log_name(number: int) -> str:
    return f"log{number}" if number else "main"


def log_of(lane: int) -> int:
    """The number of the lane's log."""
    return lane // LOG_LANES


def topic_prefix(lane: int) -> str:
    """What comes before `NAMES` in the topics of the lane's log."""
    return f"{log_name(log_of(lane))}." if lane >= LOG_LANES else ""


def message_id(lane: int, counter: int) -> int:
    """The id of message ``counter`` of a lane."""
    return lane << COUNTER_BITS | counter


def lane_of(identity: int) -> int:
    return identity >> COUNTER_BITS


def counter_of(identity: int) -> int:
    return identity & _COUNTER_MASK


def is_of_room(lane: int) -> bool:
    return lane in ROOM_LANES


def room_number(lane: int) -> int:
    return lane % len(ROOMS)


def topic_number(identity: int) -> int:
    """The number of the message's topic among the `TOPICS`."""
    lane = (identity >> COUNTER_BITS) % LOG_LANES
    if QUEUE <= lane < SPREAD:
        return TOPICS + (lane - QUEUE >> 12)
    if _MQTT <= lane < QUEUE:
        return _MQTT_TOPICS + 2 * (lane >= MQTT_LANES[2]) + identity % 2
    if ORDERS <= lane < _MQTT:
        return _ORDERS_TOPIC
    if lane in MATCHER_LANES:
        return _MATCHER_TOPIC
    if lane in ROOM_LANES:
        return len(NAMES) + room_number(lane)
    return (lane + (identity if lane >= SPREAD else 0)) % TOPICS


def mqtt_prefix(qos: int, lane: int = 0) -> str:
    return f"{topic_prefix(lane)}suite.mqtt.qos{qos}."


NAMES = tuple(f"suite.{'even' if number % 2 == 0 else 'odd'}.t{number}" for number in range(TOPICS))
NAMES += ("suite.work.queue", "suite.work.pipeline", "suite.work.results", "suite.work.keyed")
NAMES += tuple(mqtt_prefix(qos) + last for qos in MQTT_LANES for last in "ab")
NAMES += ("suite.work.bank", "suite.work.matcher")
_ALL_NAMES = NAMES + ROOM_TOPICS
MATCHER_TOPIC = NAMES[_MATCHER_TOPIC]
GROUPS = {
    "queue.shared": (NAMES[TOPICS], "shared"),
    "queue.key_shared": (NAMES[TOPICS], "key_shared"),
    "queue.exclusive": (NAMES[TOPICS], "exclusive"),
    "pipeline": (NAMES[TOPICS + 1], "key_shared"),
    "keyed": (NAMES[TOPICS + 3], "key_shared"),
    "bank": (NAMES[_ORDERS_TOPIC], "shared"),
}
"""The groups of the workloads, each with its topic and its mode."""


def topic_of(identity: int) -> str:
    return topic_prefix(identity >> COUNTER_BITS) + _ALL_NAMES[topic_number(identity)]


def key_of(identity: int) -> bytes | None:
    """The key of a message. Only those for groups have one, and some of the queue have none. A lane of the pipeline has
    one key, so its results keep its order."""
    lane, counter = lane_of(identity), counter_of(identity)
    if KEYED <= lane < SPREAD:
        return b"%d" % (counter % _FEW_KEYS)
    if not QUEUE <= lane < RESULTS:
        return None
    number = lane if lane >= PIPELINE else (7 * lane + counter) % _KEYS
    return b"%d" % number if number else None


def result_of(identity: int) -> int:
    """The result of a message of the pipeline."""
    return identity + (RESULTS - PIPELINE << COUNTER_BITS)


def source_of(lane: int) -> int:
    """The lane whose messages caused those of ``lane``. For most lanes that is the lane itself."""
    return lane - RESULTS + PIPELINE if RESULTS <= lane < KEYED else lane


def payload_of(identity: int) -> bytes:
    """``lane:counter``, and a filler whose length and bytes depend on both."""
    lane, counter = identity >> COUNTER_BITS, identity & _COUNTER_MASK
    if KEYED <= lane < SPREAD:
        return b"%d:%d " % (lane, counter)  # without a filler, tens of thousands fit into a batch
    mixed = (lane * 7919 + counter * 104729) % 94
    return b"%d:%d %s" % (lane, counter, _FILLER[mixed : mixed + 20 + (lane + counter) % 150])


def identify(topic: str, payload: bytes) -> int | None:
    """The id of a message, or None if it is not, byte for byte, one that a workload writes."""
    lane, colon, rest = payload[:32].partition(b":")
    counter, space, _ = rest.partition(b" ")
    if not (colon and space and lane.isdigit() and counter.isdigit()):
        return None
    identity = int(lane) << COUNTER_BITS | int(counter)
    if payload_of(identity) != payload or topic_of(identity) != topic:
        return None
    return identity
