"""A user's preferences over HTTP. The tests put the profile themselves, as a pusher would."""

from __future__ import annotations

import json

import pytest
from gateway.push_port import bearer, push_port

from lanyinglog.push import names
from lanyinglog.push.notifications.profiles import Preferences, Profile

pytestmark = pytest.mark.trio
NIGHT = {"quiet": ["23:00", "07:00"]}
TOKYO = {"zone": "Asia/Tokyo"}


@pytest.mark.parametrize(
    ("stored", "choices", "is_accepted"),
    [
        pytest.param({}, NIGHT, False, id="no zone"),
        pytest.param({}, NIGHT | TOKYO, True, id="zone of the call"),
        pytest.param(TOKYO, NIGHT, True, id="zone of the user"),
        pytest.param(TOKYO, NIGHT | {"zone": None}, False, id="the call removes the zone"),
        pytest.param(NIGHT | TOKYO, {"zone": None}, False, id="a later call removes the zone"),
        pytest.param(NIGHT | TOKYO, {"quiet": None, "zone": None}, True, id="both are removed"),
        pytest.param(TOKYO, {"zone": None}, True, id="a zone without quiet hours is removed"),
        pytest.param(NIGHT, {"consent": {"offers": False}}, True, id="stored hours without a zone hold up nothing"),
    ],
)
async def test_quiet_hours_need_a_zone(stored: dict, choices: dict, is_accepted: bool) -> None:
    async with push_port() as port:
        profile = Profile(Preferences().updated(stored), applied=2**63 - 1)  # so the request waits for no pusher
        await port.client.table(names.USERS_TABLE).put(names.profile_key("anna"), json.dumps(profile.to_json()))
        status, answer = await port.ask("PUT preferences", choices, bearer("anna"))
        if is_accepted:
            assert status == 200
        else:
            assert status == 400 and "give a zone in the same call" in answer["detail"]
