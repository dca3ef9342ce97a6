"""Over real sockets with TLS: a program may do what the rule for its certificate says, and a node may do everything."""

from __future__ import annotations

import json
from dataclasses import replace
from pathlib import Path

import pytest
import trio
from session.harness import CLUSTER, FIRST, NODE, PLENTY, batch, fill
from session.tls_node import secured
from support.memory_service import MemoryLogService
from support.virtual_time import all_idle

from lanyinglog.access import tokens
from lanyinglog.access.certificates import MARK
from lanyinglog.errors import BadRequest
from lanyinglog.session import authorize
from lanyinglog.session.requests import REQUEST_ROWS
from lanyinglog.wire.replies import Acked, OperationReply, StatusReply
from lanyinglog.wire.requests import OperationRequest, Publish, Status, Subscribe

pytestmark = pytest.mark.trio


async def test_a_publish_only_rule_allows_publishing_and_forbids_reading(tmp_path: Path) -> None:
    service = MemoryLogService()
    fill(service, [batch(1, "salaries", producer=2)])
    async with secured(tmp_path, service) as node:
        await node.rule("cert:till", publish=["shop.orders.>"])
        till, other = await node.client("till"), await node.client("admin")
        before = service.last_seq
        await till.publish(batch(1, "shop.orders.eu"), 1, Acked)
        for asked in (
            Publish(batch(2, "salaries")),
            Subscribe((">",), FIRST, PLENTY, PLENTY),
            OperationRequest("log_info"),
        ):
            await till.send(asked, 2)
            assert "'till' may not" in (await till.expect_error("forbidden", 2)).message
        assert service.last_seq == before + 1
        assert (await till.do("topics"))["rows"] == []
        assert "peers" in (await till.ask(Status(), 3, StatusReply)).status, "it finds other nodes by that"
        await other.publish(batch(1, "salaries", producer=3), 1, Acked)


@pytest.mark.parametrize("is_answered", [True, False])
async def test_an_operator_who_restricts_itself_gets_the_reply_and_nothing_more(tmp_path: Path, is_answered) -> None:
    async with secured(tmp_path, MemoryLogService()) as node:
        operator, idle = await node.client("admin"), await node.client("admin")
        key_set, may_answer = node.context.operations["key_set"], trio.Event()

        async def slow_key_set(**values):
            row = await key_set(**values)
            await may_answer.wait()
            return row

        node.context.operations = {**node.context.operations, "key_set": slow_key_set}
        await operator.send(OperationRequest("key_set", {"key": "cert:admin", "public": MARK}), 1)
        await idle.expect_error("forbidden", 0)
        await operator.send(Publish(batch(1, "a")), 2)
        await all_idle()  # it gets no reply, because the new rights might allow it
        if is_answered:
            may_answer.set()
            assert (await operator.expect(OperationReply, 1)).answer["key"] == "cert:admin"
        await operator.expect_error("forbidden", 0)


async def test_a_program_with_full_rights_pays_for_no_checks(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    checked: list[object] = []

    def check(*asked: object) -> object:
        checked.append(asked)
        return asked[1]

    monkeypatch.setitem(REQUEST_ROWS, Publish, replace(REQUEST_ROWS[Publish], right=check))
    monkeypatch.setattr(authorize, "check_publish", check)
    async with secured(tmp_path, MemoryLogService()) as node:
        await node.rule("cert:till", publish=["a"])
        await node.rule("cert:app", full=True)
        for name, checks in (("app", 0), ("till", 2)):
            await (await node.client(name)).publish(batch(1, "a"), 1, Acked)
            assert len(checked) == checks


async def test_the_default_rule_applies_to_clients_and_not_to_nodes(tmp_path: Path) -> None:
    async with secured(tmp_path, MemoryLogService()) as node:
        await node.rule("cert:*", publish=["from.{sub}"])
        await node.rule(f"cert:{NODE}", publish=[])
        app = await node.client("app")
        await app.publish(batch(1, "from.app"), 1, Acked)
        await app.send(Publish(batch(2, "from.ops")), 2)
        assert "allowed: from.app" in (await app.expect_error("forbidden", 2)).message
        for name, hosts in ((NODE, ["127.0.0.1"]), ("n2", ["127.0.0.1", "log2"])):
            of_node = await node.client(name, *hosts)
            await of_node.ask(OperationRequest("key_set", {"key": "cert:*", "publish": ["a"]}), 1, OperationReply)
        posing = await node.client(NODE)
        await posing.send(OperationRequest("keys"), 1)
        await posing.expect_error("forbidden", 1)


async def test_a_change_ends_the_connections_that_it_concerns(tmp_path: Path) -> None:
    async with secured(tmp_path, MemoryLogService()) as node:
        till, app, of_node = await node.client("till"), await node.client("app"), await node.client("n2", "127.0.0.1")
        with trio.fail_after(1):
            await node.rule("cert:till", publish=["a"])
            assert "changed" in (await till.expect_error("forbidden", 0)).message
        assert await app.is_served()
        till = await node.client("till")
        with trio.fail_after(1):
            await node.rule("cert:*", watch=True)
            await app.expect_error("forbidden", 0)
        assert await till.is_served()
        assert await of_node.is_served()


@pytest.mark.parametrize("is_open", [False, True])
async def test_a_rule_applies_with_and_without_a_token(tmp_path: Path, is_open: bool) -> None:
    """An empty token is what a node sends for a browser without any. On an open node that may do nearly everything."""
    private, public = tokens.new_key()
    async with secured(tmp_path, MemoryLogService(), is_open=is_open) as node:
        await node.rule("cert:till", publish=["a"], admin=True)
        await node.context.authenticator.key_set("web", public=public, publish=["chat"])
        forged = tokens.sign(private, key="cert:till", cluster=CLUSTER, user="till", life_s=60)
        for token, why in (("", "omit it"), (forged, "'cert:till' is a rule")):
            till = await node.connect("till")
            with pytest.raises(AssertionError, match=f"bad_token.*{why}"):
                await till.hello(token)
        browser = await node.connect("n2", "127.0.0.1")
        if is_open:
            await browser.hello("")
            await browser.send(OperationRequest("keys"), 1)
            await browser.expect_error("forbidden", 1)
        else:
            with pytest.raises(AssertionError, match="bad_token"):
                await browser.hello("")
        for name, hosts in (("till", []), ("n2", ["127.0.0.1"])):
            token = tokens.sign(private, key="web", cluster=CLUSTER, user="anna", life_s=60)
            browser = await node.client(name, *hosts, token=token)
            await browser.send(Publish(batch(1, "a")), 1)
            assert "'anna' may not" in (await browser.expect_error("forbidden", 1)).message


async def test_a_node_that_lacks_the_rules_sends_programs_to_another_one(tmp_path: Path) -> None:
    service = MemoryLogService()
    fill(service, [batch(1, "salaries")])
    service.has_state = False
    async with secured(tmp_path, service) as node:
        till, of_node = await node.client("admin"), await node.client("n2", "127.0.0.1")
        for asked in (Subscribe((">",), FIRST, PLENTY, PLENTY), Publish(batch(1)), OperationRequest("topics")):
            await till.send(asked, 1)
            await till.expect_error("not_leader", 1)  # to a client, this means that another node may do it
        assert len(await (await of_node.subscribe()).messages(1)) == 1
        service.has_state = True
        await till.expect_error("forbidden", 0)  # it may do more now
        assert len(await (await (await node.client("admin")).subscribe()).messages(1)) == 1


async def test_a_rule_change_records_the_certificates_name(tmp_path: Path) -> None:
    async with secured(tmp_path, MemoryLogService()) as node:
        await node.rule("cert:ops", admin=True)
        for name in ("ops", "admin"):
            client = await node.client(name)
            await client.ask(
                OperationRequest("key_set", {"key": "cert:till", "public": MARK, "admin": name == "ops"}),
                1,
                OperationReply,
            )
        reader = await client.subscribe("$sys.access")
        reported = [json.loads(message.payload)["by"].split(" at ")[0] for message in await reader.messages(3)]
        assert reported == ["somebody", "ops", "admin"]


async def test_a_program_can_ask_what_it_may_do(tmp_path: Path) -> None:
    async with secured(tmp_path, MemoryLogService()) as node:
        await node.rule("cert:till", publish=["sales.{sub}"], watch=True)
        reported = {
            name: await (await node.client(name)).ask(OperationRequest("rights", {}), 1, OperationReply)
            for name in ("till", "admin")
        }
        assert reported["till"].answer["publish"] == ["sales.till"]
        assert (reported["till"].answer["user"], reported["till"].answer["admin"]) == ("till", False)
        assert (reported["admin"].answer["publish"], reported["admin"].answer["admin"]) == (None, True)


async def test_a_certificate_without_a_rule_may_do_nothing_and_is_told_which_it_lacks(tmp_path: Path) -> None:
    async with secured(tmp_path, MemoryLogService()) as node:
        await node.rule("cert:Till", publish=[">"])
        till = await node.client("till")
        for asked in (
            Publish(batch(1, "a")),
            Subscribe(("a",), FIRST, PLENTY, PLENTY),
            Subscribe(("_reply.5f0c",), FIRST, PLENTY, PLENTY),
            OperationRequest("keys"),
        ):
            await till.send(asked, 2)
            assert (await till.expect_error("forbidden", 2)).message.endswith("lanyinglog key add cert:till")


async def test_a_rule_can_give_full_rights_to_a_certificate_alone(tmp_path: Path) -> None:
    async with secured(tmp_path, MemoryLogService()) as node:
        key_set = node.context.authenticator.key_set
        await node.rule("cert:ops", full=True)
        assert (await (await node.client("ops")).do("rights"))["publish"] is None
        with pytest.raises(BadRequest, match="restrict it with --no-full"):
            await key_set("cert:ops", publish=["a"])
        for name, public in (("anyone", MARK), ("web", tokens.new_key()[1])):
            with pytest.raises(BadRequest, match="only a certificate"):
                await key_set(name, public=public, full=True)
        await key_set("cert:ops", full=False, publish=["a"])
        assert (await (await node.client("ops")).do("rights"))["publish"] == ["a"]


@pytest.mark.parametrize(
    ("name", "rules"),
    [
        ("till", {"cert:till": {"publish": ["a"], "table_read": ["t"], "table_write": ["t"], "admin": True}}),
        ("till", {"cert:till": {"full": True}}),
        ("till", {"cert:*": {"publish": ["a"]}}),
        ("admin", {}),
    ],
)
async def test_a_revoked_certificate_is_disconnected_and_keeps_no_rights(tmp_path: Path, name, rules) -> None:
    async with secured(tmp_path, MemoryLogService()) as node:
        for rule, allowed in rules.items():
            await node.rule(rule, **allowed)
        connected = await node.client(name)
        await node.context.authenticator.key_revoke(f"cert:{name}")
        await connected.expect_error("forbidden", 0)
        rights = await (await node.client(name)).do("rights")
        assert {kind: value for kind, value in rights.items() if value not in ([], False, None)} == {"user": name}
        assert rights["publish"] == []


async def test_a_rule_is_no_key(tmp_path: Path) -> None:
    async with secured(tmp_path, MemoryLogService()) as node:
        authenticator = node.context.authenticator
        await node.rule("cert:till", publish=["a"])
        _, public = tokens.new_key()
        with pytest.raises(BadRequest, match="omit --user"):
            await authenticator.key_revoke("cert:till", "anna")
        for name, values in (
            ("cert:till", {"public": public}),
            ("cert:till", {"life_s": 9}),
            ("cert:tll", {"publish": ["a"]}),
            ("cert:", {"public": MARK}),
            ("web", {"public": MARK}),
        ):
            with pytest.raises(BadRequest):
                await authenticator.key_set(name, **values)
        assert [row["key"] for row in (await authenticator.keys())["rows"]] == ["cert:till"]
