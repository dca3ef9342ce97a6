"""The search for one user's delayed notifications reads nobody else's batch twice, and no plain message at all.
Forgetting a user removes just those.
"""

from __future__ import annotations

import os
from unittest import mock

import pytest
import trio
from support.encoded_runs import OutgoingMessage, encode_run
from support.log_cluster import log_cluster

from lanyinglog.errors import Forbidden
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.format.decoded_run import DecodedRun
from lanyinglog.format.notifications import NOTIFY_TOPIC, user_key
from lanyinglog.groups import delayed_admin
from lanyinglog.machine.commands import KIND_CANCEL, KIND_DELAY
from lanyinglog.machine.delayed import KEY, DelayedBatches, encode_delay

DUE_NS = 1 << 62


@pytest.mark.trio
async def test_a_search_reads_only_new_notifications_and_those_of_its_user(autojump_clock):
    async def delay(id, topic, *users):
        run = encode_run(topic, [OutgoingMessage(b"{}", key=user_key(user).encode()) for user in users])
        await service.proposer.commit(KIND_DELAY, encode_delay(DUE_NS, id, encode_batch(os.urandom(16), 1, [run])))

    async def search(user):
        """The other messages of each batch that is found, and the ids of those that were read."""
        with mock.patch.object(service.reader, "delayed_batch", wraps=service.reader.delayed_batch) as reads:
            page = await admin.delayed_notifications(user)
        return [row["others"] for row in page["rows"]], [KEY.unpack(*call.args)[1] for call in reads.call_args_list]

    async with log_cluster(1) as cluster:
        service = cluster.leader.service
        admin = delayed_admin.DelayedAdmin(service, mock.AsyncMock())
        await delay(1, "orders", "anna")
        await delay(2, NOTIFY_TOPIC, "anna", "ben")
        await delay(3, NOTIFY_TOPIC, "ben")
        assert await search("cleo") == ([], [2, 3])
        assert await search("cleo") == ([], [])
        assert await search("anna") == ([1], [2])
        await service.proposer.commit(KIND_CANCEL, KEY.pack(DUE_NS, 3))
        await delay(3, NOTIFY_TOPIC, "cleo")
        assert await search("cleo") == ([0], [3])
        restarted = DelayedBatches()
        restarted.load({key: service.reader.delayed_batch(key) for key in service.reader.delayed.sizes})
        assert restarted.notifying.keys() == service.reader.delayed.notifying.keys()


@pytest.mark.trio
async def test_users_who_are_forgotten_at_once_leave_a_batch_with_its_other_messages_and_owner(autojump_clock):
    def run_of(topic, *keys):
        return encode_run(topic, [OutgoingMessage(b"{}", key=key) for key in keys])

    runs = [run_of("orders", b"anna"), run_of(NOTIFY_TOPIC, b"anna", b"cleo", b"ben"), run_of(NOTIFY_TOPIC, b"anna")]
    batch, key = encode_batch(os.urandom(16), 1, runs, owner="token:web:dora"), KEY.pack(DUE_NS, 1)
    async with log_cluster(1) as cluster:
        service = cluster.leader.service
        admin = delayed_admin.DelayedAdmin(service, mock.AsyncMock())
        await service.proposer.commit(KIND_DELAY, encode_delay(DUE_NS, 1, batch))
        with pytest.raises(Forbidden):
            await admin.delayed_forget("cleo", within=[">", NOTIFY_TOPIC])
        async with trio.open_nursery() as tasks:
            for user in ("anna", "ben"):
                tasks.start_soon(admin.delayed_forget, user, ["$push.>"])
        rest = parse_batch(service.reader.delayed_batch(key))
        assert service.reader.delayed.held_bytes == {"token:web:dora": len(rest.encoded)}
    decoded = [DecodedRun(rest.encoded[run.start : run.stop]) for run in rest.runs]
    assert [(run.topic, run.count, run.key(0)) for run in decoded] == [
        ("orders", 1, b"anna"),
        (NOTIFY_TOPIC, 1, b"cleo"),
    ]
