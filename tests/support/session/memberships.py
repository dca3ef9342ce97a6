"""A teacher's rights, and the rows that add a member to a room."""

from dataclasses import replace

from lanyinglog.access.memberships import ListedRooms
from lanyinglog.format import rooms
from support.access.room_members import member_of_7b

TEACHER = replace(member_of_7b(), rooms=ListedRooms({"7b": "teacher"}))
ADDED, LARGE = rooms.addition("7b", "eve"), {"a": "x" * 999}
