"""Lists of memberships, as people and spreadsheets save them."""

import pytest

from lanyinglog.errors import BadRequest
from lanyinglog.push.membership_lists import parse_membership_list


@pytest.mark.parametrize(
    ("content", "options", "roles"),
    [
        ("李娜\n张\u3000伟\n".encode("gbk"), {"encoding": "gbk"}, {(None, "李娜"): None, (None, "张\u3000伟"): None}),
        (b"room,Customer ID\n'07,'0042\n", {}, {("07", "0042"): None}),
        (b"anna\nben\n", {}, {(None, "anna"): None, (None, "ben"): None}),
        (b"School\n\nRole;User;Room\r\n;anna;7b\r\nx;anna;8a", {}, {("7b", "anna"): "", ("8a", "anna"): "x"}),
        (
            "班级,学号\n三年级,007\n".encode("gbk"),
            {"room_column": "班级", "encoding": "gbk"},
            {("三年级", "007"): None},
        ),
        (b"user,room,role\nanna,101,Pupil (new)\n", {"room_column": "", "role_column": ""}, {(None, "anna"): None}),
    ],
)
def test_a_list_is_read(content, options, roles):
    assert parse_membership_list(content, **options).roles == roles


@pytest.mark.parametrize(
    ("content", "options", "words"),
    [
        (b"anna,teacher\n", {}, "line 1 has several cells"),
        (b"user,role\nanna,a\nanna,b\n", {}, "line 3: 'anna' is listed twice"),
        (b"room,user\n7b,anna\n,ben\n", {}, "line 3: the room's cell is empty"),
        (b"user,role\nanna,NULL\n", {}, "missing role"),
        (b"user,role\nanna,head teacher\n", {}, "line 2: a role"),
        (b"role,username,userIds\nstudent,anna,x\n", {}, "which of the columns 'username', 'userIds' has the users"),
        (b"room,role\n7b,x\n", {}, "has the users"),
        (b"user,role\nanna,x\n", {"room_column": "class"}, "has the rooms"),
        (b"user role\nanna teacher\n", {}, "several columns"),
        (b"room,user\n", {}, "no user"),
        (b"room,user\n1.2E+11,anna\n", {}, "line 2: a spreadsheet has rounded the room"),
    ],
)
def test_a_doubtful_list_is_refused_with_its_cause(content, options, words):
    with pytest.raises(BadRequest, match=words):
        parse_membership_list(content, **options)


def test_roles_that_differ_only_in_case_get_a_warning():
    assert "different roles" in parse_membership_list(b"user,role\nanna,teacher\nben,Teacher\n").warnings[0]


@pytest.mark.parametrize("title", ["Pupil", "pupils:", "Student name", "Schüler", "学生姓名"])
def test_the_title_of_a_roster_is_no_member_unless_that_is_said(title):
    content = f"{title}\nAnna\nBen\n".encode()
    found = parse_membership_list(content)
    assert [user for _, user in found.roles] == ["Anna", "Ben"] and "taken for the header" in found.warnings[0]
    assert (None, title) in parse_membership_list(content, header=False).roles


@pytest.mark.parametrize(
    "text", ["Oppilas\nanna\nben", "Elev\nAnna Berg\nBen Ek", "elev\ns1\ns2", "Choir\nPupil\nAnna"]
)
def test_a_line_that_may_be_an_unknown_or_late_title_gets_a_warning(text):
    assert "is taken for a user" in parse_membership_list(text.encode()).warnings[0]


@pytest.mark.parametrize(
    ("text", "needs_rooms", "room"),
    [
        ("班级,user\n7b,anna", True, "7b"),
        ("班级,user\n7b,anna", False, None),
        ("班级,room,user\n7b,art,anna", True, "art"),
    ],
)
def test_a_column_of_classes_stands_in_for_rooms_only_if_nothing_else_names_them(text, needs_rooms, room):
    assert list(parse_membership_list(text.encode(), needs_rooms=needs_rooms).roles) == [(room, "anna")]
