"""Each fenced block of a guide is run by a test, or is listed with the reason why it is not."""

import re
from contextlib import ExitStack

import pytest
from support.docs.guide import Guide, follows
from support.docs.guide_blocks import DOCS, LISTED, RunBy, advice, blocks_of, guide_pages, unlisted
from support.tiers import TESTS


def followed_pages() -> list[str]:
    sources = "".join(file.read_text() for file in (TESTS / "docs").glob("test_*.py"))
    return re.findall(r'^@follows\("(.*)"\)$', sources, re.M)


def test_each_block_is_listed_or_its_guide_has_a_test_that_must_take_it() -> None:
    pages = guide_pages()
    assert {"tutorial.md", "load.md", *LISTED} <= set(pages)
    for page in sorted(set(pages) - set(followed_pages())):
        assert not unlisted(page), advice(page, unlisted(page))


def test_no_fence_escapes_the_rule() -> None:
    for page in guide_pages():
        fences = re.findall(r"^[ >]*(?:```|~~~)", (DOCS / page).read_text(), re.M)
        assert len(fences) == 2 * len(blocks_of(page)), page


def test_the_listed_tests_exist() -> None:
    for entries in LISTED.values():
        for entry in entries.values():
            if isinstance(entry, RunBy):
                assert (TESTS / entry.file).is_file()
            elif entry.similar_test:
                assert (TESTS / entry.similar_test).is_file()


def test_a_test_that_leaves_out_a_block_fails_and_names_it() -> None:
    @follows("maintenance.md")
    def take_nothing(guide: Guide) -> None:
        pass

    with (
        ExitStack() as stack,
        pytest.raises(AssertionError, match=r"no test runs the blocks at docs/maintenance.md:\d"),
    ):
        take_nothing(guide=Guide("maintenance.md", stack))


def test_a_block_that_names_another_machine_is_not_handed_out() -> None:
    with ExitStack() as stack, pytest.raises(AssertionError, match="would contact another machine"):
        Guide("dashboard.md", stack).take("lanyinglog open")


def test_a_module_can_follow_more_guides_than_there_are_ports_for_at_once() -> None:
    first_ports = set()
    for _ in range(100):
        with ExitStack() as stack:
            first_ports.add(Guide("dashboard.md", stack).port)
    assert len(first_ports) > 50
