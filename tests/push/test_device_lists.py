"""Lists of devices as spreadsheets and other systems save them: the right devices, or an error with line and cause."""

import gzip
import io
import json

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from lanyinglog.errors import BadRequest
from lanyinglog.push.notifications.device_lists import DeviceList
from lanyinglog.push.notifications.imports import ImportedDevice
from lanyinglog.push.providers.tokens import to_base64
from lanyinglog.push.providers.webpush_encryption import public_bytes

KINDS = {"shop-ios": "apns", "vivo": "vivo", "fcm": "fcm", "web": "webpush"}
APPLE, VIVO = "ab" * 32, "15638535410301000000001"
PLAIN = f"user,provider,token,zone,language\nanna,shop-ios,{APPLE},,\n张伟,vivo,{VIVO},Asia/Shanghai,zh-CN\n"
DEVICES = [("anna", "shop-ios", APPLE, {}, None, None), ("张伟", "vivo", VIVO, {}, "Asia/Shanghai", "zh-CN")]


def refuse(line, why):
    raise BadRequest(f"line {line}: {why}")


def device_list(content, on_invalid=refuse, providers=None, **options):
    file = io.BufferedReader(io.BytesIO(content.encode() if isinstance(content, str) else content))
    return DeviceList(file, KINDS, on_invalid, providers=providers or {}, **options)


@pytest.mark.parametrize(
    ("content", "options"),
    [
        (PLAIN, {}),
        (PLAIN.partition("\n")[2], {}),
        (PLAIN + PLAIN.replace(APPLE, APPLE.upper()), {}),
        ("\ufeffsep=;\r\nDevices;;\r\n\r\n" + PLAIN.replace(",", ";").replace("\n", "\r\n"), {}),
        (PLAIN.replace(",", "\t").encode("utf-16"), {}),
        (
            PLAIN.replace("user,provider,token,zone,language", "用户,厂商,令牌,时区,语言").encode("gbk"),
            {"encoding": "gbk"},
        ),
        (PLAIN.replace(VIVO, f'="{VIVO}"').replace(",,", ",NULL,\\N").replace("zh-CN", "zh_cn"), {}),
        (
            f"id,Device Token,Platform,External ID,Locale,TZ\n1,{APPLE},iOS,anna\n2,{VIVO},,张伟,zh-CN,Asia/Shanghai",
            {"providers": {"ios": "shop-ios", "": "vivo"}, "column": "external_id"},
        ),
        (PLAIN.replace(VIVO, f"'{VIVO}").replace("user", "customer_id"), {}),
    ],
)
def test_each_form_gives_the_same_devices(content, options):
    assert list(device_list(content, **options)) == DEVICES


def test_a_subscription_is_json_or_three_columns():
    keys = {"p256dh": to_base64(public_bytes(ec.generate_private_key(ec.SECP256R1()))), "auth": to_base64(bytes(16))}
    url = "https://push.example/1"
    cell = json.dumps({"endpoint": url, "expirationTime": None, "keys": keys}).replace('"', '""')
    for content in (f'anna,"{cell}"', f"user,endpoint,p256dh,auth\nanna,{url},{keys['p256dh']},{keys['auth']}"):
        assert list(device_list(content, providers={"": "web"})) == [("anna", "web", url, keys, None, None)]


@pytest.mark.parametrize(
    ("content", "options", "error"),
    [
        (
            PLAIN.replace(VIVO, "1.56385E+22"),
            {},
            r"line 3: a spreadsheet has made the number 1.56385E\+22 of the token",
        ),
        (PLAIN.replace(VIVO, "15638535410301000000000"), {}, "line 3: a spreadsheet has made the number"),
        (PLAIN.replace("anna", "1234567890123450000"), {}, "line 2: a spreadsheet has made the number .* of the user"),
        (PLAIN.replace("anna", "42.0"), {}, "line 2: a spreadsheet has made the number 42.0 of the user"),
        (PLAIN.replace(VIVO, "NULL"), {}, "line 3: its token is NULL"),
        (PLAIN.replace(VIVO, "(null)"), {}, "line 3: .* stands for a missing value"),
        (PLAIN.replace(VIVO, f"'{VIVO}'"), {}, "line 3: its token begins or ends with an apostrophe"),
        (PLAIN.replace(APPLE, APPLE[:50]), {}, "line 2: its token has been cut"),
        (PLAIN.replace(APPLE, "xyz"), {}, "line 2: this is no device of shop-ios: an APNs token is"),
        (PLAIN.replace("vivo", "oppo"), {}, "line 3: no pusher has the provider 'oppo'"),
        (PLAIN.replace("Asia/Shanghai", "CST"), {}, "line 3: .* is not a known time zone"),
        (PLAIN.replace("zh-CN", "Chinese"), {}, "line 3: 'Chinese' is no known language"),
        (PLAIN + f"bob,shop-ios,{APPLE.upper()}", {}, "line 4: line 2 has the same token for another user"),
        (PLAIN.replace("anna", "Lee, Anna").replace(",,", ",UTC,de"), {}, "line 2: it has 6 cells"),
        (PLAIN.replace("token", "secret"), {}, "line 1 looks like a header"),
        (f"{APPLE},fcm,anna", {}, "line 1: its user and token may be swapped"),
        (PLAIN.encode("gbk"), {}, "line 3 is not UTF-8: .* --encoding gbk"),
        ("token,provider,customer_id,email\n", {}, "which of the columns 'customer_id', 'email' has the users"),
        (b"PK\x03\x04", {}, "it is a workbook"),
        ("user,provider,token\n", {}, "it lists no valid device"),
    ],
)
def test_an_error_names_the_cause(content, options, error):
    with pytest.raises(BadRequest, match=error):
        list(device_list(content, **options))


def test_long_numbers_that_end_in_zeros_are_right_if_others_do_not():
    users = ["1234567890123450000", "1234567890123450001"]
    assert [one.user for one in device_list("\n".join(f"{user},fcm,{user}x" for user in users))] == users


@pytest.mark.parametrize("token", ["1.56385E+22", "15638535410301000000000", "NULL", f"'{VIVO}"])
def test_a_program_cannot_import_a_damaged_token_either(token):
    with pytest.raises(BadRequest, match="token"):
        ImportedDevice.of({"user": "anna", "provider": "vivo", "token": token}, KINDS)


@pytest.mark.parametrize("titles", ["id,owner", "id,created_at", "name,holder", "device_id,holder", "model,"])
def test_a_devices_own_column_is_the_user_only_on_request(titles):
    content = f"token,provider,{titles}\n{VIVO},vivo,1"
    with pytest.raises(BadRequest, match="--column"):
        list(device_list(content))
    assert [one.user for one in device_list(content, column=titles.partition(",")[0])] == ["1"]


@pytest.mark.parametrize(
    ("title", "on", "off", "active"),
    [
        ("active", "t", "f", ()),
        ("Is Enabled", "TRUE", "0", ()),
        ("unsubscribed", "", "yes", ()),
        ("deleted_at", "NULL", "2026-01-05", ()),
        ("状态", "正常", "禁用", ()),
        ("是否退订", "否", "是", ()),
        ("是否退订", "未退订", "已退订", ()),
        ("是否退订(1是0否)", "0", "1", ()),
        ("通知开关", "开", "关", ()),
        ("黑名单", "否", "是", ()),
        ("推送状态", "正常", "已注销", ()),
        ("订阅状态", "已订阅", "已退订", ()),
        ("是否允许推送", "是", "否", ()),
        ("卸载日期", "", "2026-01-05", ()),
        ("失效日期", "9999-12-31", "2026-01-05", ()),
        ("失效日期", "2199年1月5日", "2199-13-45", ()),
        ("失效日期", "21990105", "20260105", ()),
        ("失效时间", "2199/1/5 08:00", "1", ()),
        ("invalid_at", "31.12.2199", "12/31/2025", ()),
        ("invalid_at", "7226582400000", "1767571200", ()),
        ("notification_types", "31.0", "-2", ()),
        ("status", "0", "1", ("Status=0", "status=2")),
    ],
)
def test_an_inactive_row_is_left_out_and_contests_no_token(title, on, off, active):
    listed = device_list(f"user,provider,token,{title}\nbob,vivo,{VIVO},{off}\nanna,vivo,{VIVO},{on}", active=active)
    assert [one.user for one in listed] == ["anna"] and listed.warnings == ["rows left out as inactive: 1"]


@pytest.mark.parametrize(
    ("title", "cell"),
    [
        ("status", "1"),
        ("active", ""),
        ("state", "Ohio"),
        ("设备状态", "1"),
        ("推送状态", "1"),
        ("通知开关", ""),
        ("是否退订", "2"),
        ("account_status", "0"),
        ("user_active", "false"),
        ("has_unsubscribed", "true"),
        ("push_allowed", "false"),
        ("notification_permission", "denied"),
    ],
)
def test_an_unclear_state_is_not_guessed(title, cell):
    content = f"user,provider,token,{title}\nanna,vivo,{VIVO},{cell}"
    with pytest.raises(BadRequest, match=f"line 2: .* --active '{title}=VALUE'"):
        list(device_list(content))
    assert len(list(device_list(content, active=[f"{title}=*"]))) == 1


def test_a_date_is_unclear_if_the_order_of_day_and_month_decides(monkeypatch):
    monkeypatch.setattr("time.time", lambda: 1_780_272_000)  # 1 June 2026
    with pytest.raises(BadRequest, match="line 2: is a device active if its invalid_at is '01/12/2026'"):
        list(device_list(f"user,provider,token,invalid_at\nanna,vivo,{VIVO},01/12/2026"))


ONESIGNAL = f"""id,identifier,language,timezone,device_type,ad_id,tags,invalid_identifier,external_user_id,timezone_id
a1,{APPLE},zh-Hans,28800,0,,"{{""a"":1,""b"":2}}",f,anna,GMT+08:00
a2,android-token,en,-25200,1,,{{}},f,bob,Nowhere
a3,unsubscribed-token,en,0,1,,{{}},t,bob,
a4,anonymous-token,en,0,1,,{{}},f,,
a5,bob@example.com,en,0,11,,{{}},f,bob,
"""


def test_onesignals_export_is_read_as_it_is_downloaded():
    listed = device_list(packed := gzip.compress(ONESIGNAL.encode()))
    assert list(listed) == [
        ("anna", "shop-ios", APPLE, {}, "Etc/GMT-8", "zh-Hans"),
        ("bob", "fcm", "android-token", {}, None, "en"),
    ]
    assert listed.left_out.total() == 3
    for content, error in (
        (packed[:-9], "incomplete"),
        (ONESIGNAL.replace("external_user_id", "country"), "extra field external_user_id"),
        (ONESIGNAL.replace("28800,0", "28800,13"), "--provider 13=NAME"),
    ):
        with pytest.raises(BadRequest, match=error):
            list(device_list(content))


@pytest.mark.parametrize(
    ("first", "second", "kept"),
    [("UTC,de,1", "Asia/Tokyo,de,1", 1), ("UTC,de,1", "UTC,en,1", 1), ("UTC,de,1", "?,,0", 1), (",,0", "UTC,de,1", 0)],
)
def test_rows_that_contradict_each_other_need_an_option(first, second, kept):
    rows = f"anna,shop-ios,{APPLE},{first}\nanna,shop-ios,{APPLE.upper()},{second}\nbob,vivo,{VIVO},,,1"
    content = f"user,provider,token,zone,language,active\n{rows}"
    with pytest.raises(BadRequest, match=r"line 3: line 2 has the same token .* --keep-first"):
        list(device_list(content))
    assert list(device_list(content, keep_first=True))[:-1] == kept * [("anna", "shop-ios", APPLE, {}, "UTC", "de")]
    devices = list(skipping := device_list(content, lambda *_: None))
    assert [one.user for one in devices if hash(one.address) not in skipping.contested] == ["bob"]


def test_no_token_is_of_two_vendors():
    with pytest.raises(BadRequest, match="line 4: line 2 has the same token for shop-ios"):
        list(device_list(PLAIN + f"anna,fcm,{APPLE.upper()}"))


@pytest.mark.parametrize("titles", ["token,Device Token", "apns_token,fcm_token", "token,ios_token", "token,token_2"])
def test_of_two_columns_of_tokens_one_must_be_named(titles):
    content = f"user,provider,{titles},token_updated_at\nanna,fcm,first,second,2026"
    for wrong in (None, "tokn"):
        with pytest.raises(BadRequest, match=r"line 1: which of the columns .* --token-column"):
            list(device_list(content, token_column=wrong))
    for title, token in zip(titles.split(","), ("first", "second"), strict=True):
        assert [one.token for one in device_list(content, token_column=title)] == [token]


def test_a_named_column_of_tokens_may_have_any_title():
    [device] = device_list("user_id,provider,openid\nanna,fcm,o1", token_column="OpenID")
    assert (device.user, device.token) == ("anna", "o1")
