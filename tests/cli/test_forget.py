"""``user forget`` and the notifications that were scheduled before it."""

import lanyinglog.sync
from lanyinglog import notification


def test_it_cancels_the_users_own_batches_and_shortens_the_shared_ones(cluster):
    with lanyinglog.sync.connect(cluster.server, timeout=60) as client:
        _, _, others, shared = (
            client.publish_batch_later([notification(user, "%E6%9D%8E") for user in users], delay=3_600).text_id
            for users in (["李"], ["李"] * 200, ["李娜"], ["ben", "李", "cleo"])
        )
        client.push.forget("李", wait=0)
        assert [(one.id, one.messages) for one in client.delayed("$push.>")] == [(others, 1), (shared, 2)]
