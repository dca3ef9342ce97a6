"""Lists of users, as people and spreadsheets save them."""

import pytest

from lanyinglog.errors import BadRequest
from lanyinglog.push.broadcasts.user_lists import parse_user_list

PLAIN = {"anna": None, "Jörg": None}
CHINESE = {"李明": 0.9, "朱镕": 0.2}
SCORED = {"anna": 0.5, "Jörg": 1200.25}


@pytest.mark.parametrize(
    ("content", "users"),
    [
        ("anna\nJörg".encode(), PLAIN),
        ("\ufeffUser ID\r\nanna \r\n\r\nJörg\r\nanna\r\n".encode(), PLAIN),
        ("user\ranna\rJörg\r".encode(), PLAIN),
        ("user\r\nanna\r\nJörg\r\n".encode("utf-16"), PLAIN),
        ("# exported today\nname,user,city\nAnna,anna,Rome\nJ,Jörg,\n".encode(), PLAIN),
        ("anna,0.5\nJörg,1200.25\n".encode(), SCORED),
        ('Shoppers\n\nscore,email\n0.5,anna\n"1,200.25",Jörg\n'.encode(), SCORED),
        ("sep=;\nuser;score\nanna;0,5\nJörg;1.200,25\n;\n".encode(), SCORED),
        ("user\tscore\nanna\t0,5\nJörg\t1200,25\n".encode("utf-16"), SCORED),
        (b'"Doe, Jane"\n007\n', {"Doe, Jane": None, "007": None}),
        ("subscriberId\nanna\nJörg\n".encode(), PLAIN),
        ("序号,用户,分数\n1,李明,0.9\n2,朱镕,0.2\n".encode(), CHINESE),
        ("李明\uff0c0.9\n朱镕\uff0c\uff10\uff0e\uff12\n".encode(), CHINESE),
        (b'="00123"\n"=""00124"""\n', {"00123": None, "00124": None}),
        (b"Customer ID\n'00123\n't Hart\n", {"00123": None, "'t Hart": None}),
        ("买家会员名\nanna\nJörg\n".encode(), PLAIN),
        ('user,name\nanna,"Annie" Lee\nJörg,"Big\nJ"'.encode(), PLAIN),
        (b"auth0|17\nauth0|18\n", {"auth0|17": None, "auth0|18": None}),
    ],
)
def test_a_list_is_read_however_it_was_saved(content, users):
    assert parse_user_list(content).users == users


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"user\n", "lists no user"),
        ("anna\nJörg\n".encode("cp1252"), "line 2 is not UTF-8.*--encoding"),
        *(("anna\n".encode(wide), "line 1 has a NUL.*UTF-32") for wide in ("utf-32", "utf-16-le")),
        *((b"user\n%s\n" % cell, "line 2: a spreadsheet has made the number") for cell in (b"1001.0", b'"1,001"')),
        (b"PK\x03\x04", "workbook"),
        (b'["anna"]', "JSON"),
        (b"anna\nuser\nbob\n", "line 2.*looks like a header"),
        (b"Kundennummer\n17\n18\n", "line 1.*--header or --no-header"),
        (b"id,buyer,total\n1,7,20\n", "which of the columns 'id', 'buyer'"),
        (b"id,email\n1,a@b.c\n", "which of the columns 'id', 'email'"),
        *(
            (f"{titles}\nu1,x\nu2,y\n".encode(), "line 1: which of the columns.*--column")
            for titles in (
                "crm_id,email",
                "email,city",
                "sourcedId,userIds",
                "user,user_id",
                "playerId,name",
                "customer_id,member_id",
                "subscriberId,username",
                "订单编号,姓名",
            )
        ),
        (b"user,score,Score\nanna,1,2\n", "has the scores"),
        ("user\n李明\n".encode("gbk"), "line 2.*--encoding gbk"),
        ("李明,0.9\n朱镕\uff0c0.2\n".encode(), "line 2.*full-width comma"),
        ("anna\n李明\u3001朱镕\n".encode(), "line 2.*enumeration comma"),
        (b"user|score\nanna|1\n", "line 1.*two columns"),
        (b"anna  0.9\nbob  0.2\n", "line 1.*two columns"),
        (b"anna,bob,carl\n", "line 1: it has 3 cells"),
        (b"anna\nDoe, Jane\n", "line 2: the score 'Jane'"),
        (b"anna,nan\n", "not a number"),
        (b"anna,1\nanna,2\n", "line 2.*twice"),
        (b'anna,"1,234"\nbob,17\n', "'1,234' is ambiguous"),
        (b"user\n1.23457E+11\n", "line 2: a spreadsheet has rounded"),
        (b'"anna\nbob\n', "line 1.*not closed"),
        (b'user,name\nanna,Anna\nben,"Big Ben\ncarl,Carl\n', "line 3.*ends inside quotes"),
        (b'user,street,name\r\nben,"Mill Lane\r\n7","Big Ben\r\ncarl,,Carl', "line 3.*ends inside quotes"),
        (b"anna\n" * 30 + b'ben,"', "line 31.*ends inside quotes"),
        (b"user,score\n,3\n", "line 2: the user's cell is empty.*remove the line"),
        ("序号,用户,分数\n1,李明,150\n合计,,150\n".encode(), "line 3: '合计' looks like a sum: remove"),
        ("用户,城市,金额\n李明,北京,150\n合计,,150\n".encode(), "line 3: '合计' looks like a sum: remove"),
        (b"anna,1\nTotal,1\n", "looks like a sum"),
        (b" user_id \n---------\n anna\n bob\n(2 rows)\n", "line 2.*psql --csv"),
        (b" id | score\n----+------\n 1  | 0.5\n 2  | 0.7\n", "line 2.*printed table"),
        (b"+------+\n| user |\n+------+\n| anna |\n", "line 1.*printed table"),
        (b"anna\n" * 30 + b"(30 rows)\n", "line 31.*printed table"),
        *((b"user\nanna\n%s\n" % cell, "line 3.*missing value") for cell in (b"NULL", b"#N/A", b"\\N", b"#REF!")),
        (b"anna\1\n", "control character"),
        (b"x" * 256, "255 bytes"),
    ],
)
def test_what_is_ambiguous_or_wrong_is_named(content, cause):
    with pytest.raises(BadRequest, match=cause):
        parse_user_list(content)


def test_options_settle_what_is_ambiguous():
    assert parse_user_list(b"id,email,n\n1,a@b.c,3\n", column="Email", score_column="n").users == {"a@b.c": 3}
    assert list(parse_user_list(b"user\nbob\n", header=False).users) == ["user", "bob"]
    assert list(parse_user_list(b"Kundennummer\n17\n18\n", header=True).users) == ["17", "18"]


@pytest.mark.parametrize("content", [b"anna\nuser\nbob\n", b"Kundennummer\n17\n18\n", b"id,email\n1,a@b.c\n"])
def test_a_caller_without_options_is_advised_none(content):
    with pytest.raises(BadRequest, match="line") as raised:
        parse_user_list(content, has_options=False)
    assert "--" not in raised.value.message


@pytest.mark.parametrize(
    ("saved", "named"),
    [
        ("gbk", "gbk"),
        ("gbk", "GB2312"),
        ("utf-8-sig", "gbk"),
        ("utf-16", "gbk"),
        ("gbk", "cp936"),
        ("utf-16-le", "utf-16"),
    ],
)
def test_a_named_encoding_applies_unless_the_file_names_its_own(saved, named):
    assert parse_user_list("用户,分数\n李明,0.9\n朱镕,0.2\n".encode(saved), encoding=named).users == CHINESE


@pytest.mark.parametrize(
    ("content", "named", "cause"),
    [
        (b"anna\n\xff\n", "gbk", "line 2 is not GBK"),
        (b"anna", "base64", "no encoding"),
        (b"anna", "ansi\0", "no encoding"),
    ],
)
def test_a_wrong_encoding_is_refused(content, named, cause):
    with pytest.raises(BadRequest, match=cause):
        parse_user_list(content, encoding=named)


@pytest.mark.parametrize(
    ("content", "warning"),
    [
        (b"user,score\nanna,1\n", ""),
        (b"anna\nbob\n", ""),
        (b"user,rating\nanna,1\n", "users are read from the column 'user'; ignored: 'rating'"),
        (b"Our list\nanna\nbob\n", "'Our list' is taken for a user"),
        (b"anna,0.5\n", "there is no header, so the first column"),
        (b"bob\nuser,score\nanna,1\n", "line 2 is taken for the header"),
    ],
)
def test_what_is_ignored_or_assumed_is_reported(content, warning):
    warnings = parse_user_list(content).warnings
    assert len(warnings) == bool(warning) and all(one.startswith(warning) for one in warnings)


@pytest.mark.parametrize("title", ["user", "User ID", "用户"])
def test_only_the_title_of_users_selects_a_column_among_several(title):
    assert list(parse_user_list(f"id,userIds,{title},username\n1,x,anna,y\n".encode()).users) == ["anna"]


def test_whole_numbers_are_scores_only_under_a_header_or_on_request():
    with pytest.raises(BadRequest, match=r"line 1: does the first or the second column .* --no-header"):
        parse_user_list(b"1,1001\n2,1002\n")
    assert parse_user_list(b"1,1001\n2,1002\n", header=False).users == {"1": 1001, "2": 1002}


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16", "gb18030"])
def test_no_character_or_line_is_cut_where_a_block_ends(encoding):
    users = [f"李\U00020000{number}" for number in range(30_000)]
    content = "\r\n".join(["user", *users]).encode(encoding)
    assert list(parse_user_list(content, encoding="gbk" if encoding == "gb18030" else None).users) == users


@pytest.mark.parametrize("newline", [b"\n", b"\r\n", b"\r"])
def test_an_undecodable_line_is_named_far_into_a_list(newline):
    with pytest.raises(BadRequest, match=r"line 30001 is not UTF-8: .* --encoding"):
        parse_user_list((b"anna" + newline) * 30_000 + b"J\xf6rg" + newline)
