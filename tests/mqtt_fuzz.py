"""``python tests/mqtt_fuzz.py --seconds 600``: feeds damaged packets to the MQTT codec for that long.

Bytes must be refused with a `PacketError`, or be packets that survive encoding and decoding. Where they are cut must
not matter. The same holds for the translation of their topics, filters and properties into the log's.
"""

from __future__ import annotations

import argparse
import random
import time
from collections import Counter
from contextlib import suppress

from support.mqtt_packets import damaged, random_packet

from lanyinglog.format.topics import check_filter, check_topic
from lanyinglog.mqtt.protocol.codec import PacketDecoder, encode_packet
from lanyinglog.mqtt.protocol.messages import InboundMessage, batch_of
from lanyinglog.mqtt.protocol.names import log_filter, mqtt_topic
from lanyinglog.mqtt.protocol.packets import V5, V311, ConnectPacket, PacketError, PublishPacket, SubscribePacket


def _decode(version, *pieces):
    """The packets, the reason code if the rest is refused, and the version, which a CONNECT sets."""
    decoder, packets = PacketDecoder(version), []
    try:
        for piece in pieces:
            decoder.feed(piece)
            while (packet := decoder.next_packet()) is not None:
                packets.append(packet)
    except PacketError as error:
        return packets, error.reason, decoder.version
    return packets, None, decoder.version


def _translate(packet) -> None:
    if isinstance(packet, SubscribePacket):
        for request in packet.requests:
            with suppress(PacketError):
                check_filter(log_filter(request.filter).pattern)
    elif isinstance(packet, PublishPacket):
        with suppress(PacketError):
            message = InboundMessage.of(packet, packet.topic, None)
            assert mqtt_topic(check_topic(message.topic)) == packet.topic and batch_of([message])


def fuzz_once(seed: int, version: int) -> str:
    """Checks one damaged packet, and returns what the codec made of it."""
    rng = random.Random(seed)
    packet = random_packet(rng, version)
    known = None if isinstance(packet, ConnectPacket) else version
    encoded = damaged(rng, encode_packet(packet, version))
    cut = rng.randrange(len(encoded) + 1)
    packets, reason, spoken = whole = _decode(known, encoded)
    assert _decode(known, encoded[:cut], encoded[cut:]) == whole, seed
    for one in packets:
        again = _decode(None if isinstance(one, ConnectPacket) else spoken, encode_packet(one, spoken))
        assert again == ([one], None, spoken), seed
        _translate(one)
    return "refused" if reason is not None else "accepted" if packets else "incomplete"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=600, help="how long to run [%(default)s]")
    parser.add_argument("--seed", type=int, default=random.getrandbits(48), help="the first seed [random]")
    options = parser.parse_args()
    outcomes, seed, deadline = Counter(), options.seed, time.monotonic() + options.seconds
    while not outcomes or time.monotonic() < deadline:
        try:
            outcomes.update(fuzz_once(seed, version) for version in (V311, V5))
        except Exception as error:
            error.add_note(f"to repeat it: --seed {seed} --seconds 0")
            raise
        seed += 1
    counts = ", ".join(f"{count:,} {name}" for name, count in sorted(outcomes.items()))
    print(f"no failure in {outcomes.total():,} inputs from seed {options.seed}: {counts}")


if __name__ == "__main__":
    main()
