"""Input within the limits costs work and memory in proportion to its bytes, and in short steps."""

import json
import tracemalloc
from dataclasses import replace
from itertools import product

import pytest
import trio
from mqtt.server.mqtt_node import running_node
from session.harness import batch, fill
from support.encoded_runs import encode_columns
from support.memory_service import MemoryLogService
from support.work_count import lines_run

from lanyinglog.access.membership_writes import check_membership_writes
from lanyinglog.access.memberships import ListedRooms
from lanyinglog.access.rights import Rights, Token
from lanyinglog.errors import BadRequest, ConfigError, Forbidden
from lanyinglog.format.batch import encode_batch, parse_batch
from lanyinglog.format.rooms import membership_keys
from lanyinglog.format.tables import KeySet
from lanyinglog.format.topics import matcher
from lanyinglog.gateway.http.responses import problem
from lanyinglog.log.conditions.pending_writes import PendingWrites
from lanyinglog.log.cursor import LogCursor
from lanyinglog.log.notifier import Notifier
from lanyinglog.log.subscriber_index import SubscriberIndex
from lanyinglog.machine.commands import KIND_BATCH
from lanyinglog.machine.tokens.key import Key
from lanyinglog.mqtt.protocol.outbound import Outbound
from lanyinglog.process.settings import read_toml
from lanyinglog.push.broadcasts.user_lists import parse_user_list


def test_an_error_quotes_only_the_start_of_a_long_text():
    text = " ".join(f"eyJ{number:013}" for number in range(9_000))
    with pytest.raises(Forbidden, match=r"^.{,999}allowed: chat$"):
        Rights(publish=["chat"]).check_publish([text])
    detail = json.loads(problem(BadRequest(text)).body)["detail"]
    assert len(detail) < 20_000 and "eyJ0000000000" not in detail


def test_deep_filters_take_memory_for_their_bytes_also_after_others_have_branched_off():
    index, filters = SubscriberIndex(), [f"u.{number}{'.a.*' * 60}.>" for number in range(10)]
    others = [f"{one[:end]}b.*" for one in filters for end in range(4, 240, 4)]
    tracemalloc.start()
    try:
        index.add(0, filters)
        index.add(1, others)
        index.discard(1, others)
        assert tracemalloc.get_traced_memory()[0] < 40 * sum(map(len, filters))
    finally:
        tracemalloc.stop()


def test_filters_with_many_wildcards_are_prepared_in_a_few_lines_for_each_token():
    filters = [f"costly.{number}{'.*' * 100}" for number in range(8)]
    assert lines_run(lambda: [matcher(filters), *(matcher([one]) for one in filters)]) < 10 * 800


def test_conditions_look_at_each_pending_topic_once():
    pending = PendingWrites()
    pending.add(KIND_BATCH, batch(1, [f"u.{number}.a" for number in range(500)]), None)

    def work(filters):
        return lines_run(lambda: pending.concern([], [f"u.*.{number}" for number in range(filters)], None))

    assert work(100) < 3 * work(2)
    assert pending.concern([], ["u.*.b", "u.499.*"], None)


def rows(count):
    keys = [b"a" * 16 + b"%d" % number for number in range(count)]
    return encode_batch(bytes(16), 1, [encode_columns("$table.t", [b"1"] * count, keys)])


def watchers(service):
    return [LogCursor(service, ["$table.t"], 0, (), KeySet((b"a" * length,))) for length in range(1, 17)]


def overlapping(service):
    return [LogCursor(service, [".".join([*tokens, ">"])], 0, ()) for tokens in product("a*", repeat=6)]


@pytest.mark.trio
@pytest.mark.parametrize(
    ("cursors_of", "written"),
    [(watchers, rows(5_000)), (overlapping, batch(1, [f"a.a.a.a.a.a.{number}" for number in range(1_000)]))],
    ids=["rows", "topics"],
)
async def test_one_batch_for_many_overlapping_readers_is_served_in_steps(cursors_of, written):
    service, served, paged = MemoryLogService(), [], []
    notifier, cursors = Notifier(service), cursors_of(service)

    def deliver(due, new):
        for cursor in due:
            if (page := new.page(cursor)) is not None:
                cursor.after = page.through
                served.append(cursor)
                paged.append(page.messages)

    for cursor in cursors:
        notifier.add(cursor, lambda cursor=cursor: served.append(cursor), deliver)
    fill(service, [written])
    count = service.last_seq
    assert not notifier._serve_few() and not served, "the log's own step leaves it to the task"
    for step, _ in enumerate(notifier._scan_and_serve(), 1):
        fill(service, [batch(step, "a.a.a.a.a.a.later", producer=9)])
    assert step > 2 and set(paged) == {count} and sum(paged) < 20_000
    assert sorted(map(id, served)) == sorted(map(id, cursors))
    assert {notifier.position_of(one) for one in cursors} == {0, count}, "those that were woken have skipped nothing"


@pytest.mark.trio
async def test_a_watcher_reads_a_long_run_in_several_pages():
    fill(service := MemoryLogService(), [rows(9_000)])
    cursor, pages = watchers(service)[0], []
    while not cursor.at_end:
        pages.append(await cursor.read(100, 1 << 16))
        cursor.after = pages[-1].through
    assert len(pages) > 2 and [item.first_seq for page in pages for item in page.items] == list(range(1, 9_001))


def test_the_rights_in_a_room_are_worked_out_once_for_all_its_rows():
    key = Key("", table_write=("t:{room}", "push.rooms:{room}"), rooms=True)
    rights = replace(Rights.of(Token("web", "anna", 0, 1), key), rooms=ListedRooms({"a": "", "b": ""}))
    keys = [f"{room}.{number}".encode() for number in range(500) for room in "ab"]
    members = [(key.encode(), b"1", b"") for number in range(500) for key in membership_keys("a", str(number))]
    assert lines_run(lambda: rights.check_table_write("t", keys)) < 12 * len(keys)
    assert lines_run(lambda: check_membership_writes(rights, members)) < 40 * len(members)
    with pytest.raises(Forbidden):
        rights.check_table_write("t", [*keys, b"bb.1"])
    with pytest.raises(Forbidden):
        check_membership_writes(rights, members + [(key.encode(), b"1", b"") for key in membership_keys("c", "x")])


@pytest.mark.trio
async def test_an_mqtt_client_with_overlapping_filters_gets_fewer_messages_at_a_time(monkeypatch, autojump_clock):
    steps, pump = [], Outbound.pump

    def counted(self):
        before = node.counts.delivered
        pump(self)
        steps.append(node.counts.delivered - before)

    monkeypatch.setattr(Outbound, "pump", counted)
    async with running_node() as node:
        client = await node.connect()
        await client.subscribe(*("/".join([*levels, "+"]) for levels in product("a+", repeat=9)), qos=0)
        written = parse_batch(batch(1, [f"{'a.' * 9}{number}" for number in range(60)]))
        await node.service.proposer.submit(written, received=trio.current_time()).wait()
        assert [one.topic.rpartition("/")[2] for one in await client.messages(60)] == list(map(str, range(60)))
    assert max(steps) < 30


@pytest.mark.parametrize("cell", [b",", b',"\n"'], ids=["one line", "quoted line breaks"])
def test_an_overlong_row_of_a_list_is_refused_before_it_is_split(cell):
    with pytest.raises(BadRequest, match="line 2 has over a million characters"):
        parse_user_list(b"user,score\r\nanna" + cell * ((1 << 20) // len(cell)))


@pytest.mark.parametrize("value", ["[" * 5_000 + "]" * 5_000, "9" * 9_000], ids=["deep", "long"])
def test_settings_that_overtax_the_parser_are_an_invalid_file(tmp_path, value):
    (file := tmp_path / "node.toml").write_text(f"node = {value}")
    with pytest.raises(ConfigError, match=r"node\.toml is not valid TOML"):
        read_toml(file)
