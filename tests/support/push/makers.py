"""Sends a notification to the mock of a provider."""

import time

import pytest
import trio
from mock_providers import MockProviders

from lanyinglog.push.addresses import LOOPBACK, AddressPolicy
from lanyinglog.push.providers.base import PushContent, Recipient
from lanyinglog.push.providers.catalog import create_provider
from lanyinglog.pusher.http.pool import open_pool
from lanyinglog.pusher.provider_caller import ProviderCaller
from support.prerequisites import require

AWKWARD = '订单 &a=b+c%41 ";end" <b>😀'
CONTENT = PushContent("0123456789abcdef", AWKWARD, 2**31 - 1, AWKWARD, "/a;end;S.id=1#%41", {"n": AWKWARD}, "order-42")


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    require("Node.js")  # for the mocks of the providers
    with MockProviders(tmp_path_factory.mktemp("mock")) as mock:
        yield mock


def send(mock, name, content=CONTENT, tokens=("anna",), **settings):
    provider = create_provider(name, mock.settings(name, plain=True) | settings)

    async def run():
        async with open_pool(AddressPolicy.of(LOOPBACK)) as http:
            return await ProviderCaller(name, provider, http, time.time).send(content, list(map(Recipient, tokens)))

    return trio.run(run)


def sent(mock, name, content=CONTENT, **settings):
    """The message that the mock has accepted."""
    [result] = send(mock, name, content, **settings)
    assert result.verdict == "sent", result.reason
    return mock.records()[-1]["payload"]


def word_for(result):
    marks = [name for name in ("suspect", "suspend", "slow_down") if getattr(result, name)]
    return " ".join([result.verdict, *marks, *filter(None, [result.quota])])
