"""Each write that a user causes counts towards the rate of its key."""

from __future__ import annotations

import pytest
import trio
from session.harness import FIRST, open_sessions
from support.encoded_runs import OutgoingMessage, encode_run
from support.session.worker_scene import REQUEST, scene

from lanyinglog.access.quota import OverQuota
from lanyinglog.access.rights import Rights
from lanyinglog.errors import Forbidden
from lanyinglog.format.batch import encode_batch, parse_batch, with_owner
from lanyinglog.format.compression import CODEC_ZSTD
from lanyinglog.format.owners import Creator, token_owner
from lanyinglog.machine.tokens.key import Key
from lanyinglog.session.authorize import check_publish
from lanyinglog.wire.groups import AckKind, AckRange, Settle, Work

pytestmark = pytest.mark.trio
ANNA = Creator(token_owner("web", "anna"))
ZEROS = parse_batch(
    encode_batch(bytes(16), 1, [encode_run("a", [OutgoingMessage(bytes(50_000))], compression=CODEC_ZSTD)])
)


async def test_compressed_messages_count_with_their_real_size(autojump_clock) -> None:
    async with open_sessions() as at:
        rights = Rights(publish=["a"], user="anna", bytes_s=10_000)
        check_publish(rights, ZEROS, at.context.authenticator)
        with pytest.raises(OverQuota):
            check_publish(rights, ZEROS, at.context.authenticator)


async def test_a_user_cannot_name_another_owner(autojump_clock) -> None:
    async with open_sessions() as at:
        with pytest.raises(Forbidden, match="owner"):
            check_publish(Rights(publish=["a"]), with_owner(ZEROS, "token:web:bob"), at.context.authenticator)


async def test_new_groups_and_dead_letters_count(autojump_clock) -> None:
    async with scene() as at:
        at.service.access.keys["web"] = Key("public", messages_s=1)
        term = await at.at.context.coordinator.term()
        for name in ("g", "h"):
            await term.find(name, at.options, 1, creator=ANNA)
        with pytest.raises(OverQuota):
            await term.find("i", at.options, 1, creator=ANNA)
        await at.publish(*[b"k"] * 20)
        worker = await at.join(work=Work("g", "w", {}, FIRST, 100, 1 << 20, heartbeat_ms=600))
        await trio.sleep(3)
        await worker.client.send(Settle(1, (AckRange(AckKind.REJECT, 1, 21),)), REQUEST)
        await trio.sleep(5)
        assert 3 <= at.service.group_table["g"].dead <= 7
        await trio.sleep(20)
        assert at.service.group_table["g"].dead == 20
