"""The site shows each list as it is written. Its Markdown needs four spaces below an item, and CommonMark does not."""

import re
from html.parser import HTMLParser
from pathlib import Path

from generators import PLACEHOLDER
from markdown_it import MarkdownIt
from support.manual import ROOT


class ListItems(HTMLParser):
    """Collects the depth and the number of each list item. A bullet has the number 0."""

    def __init__(self, html: str) -> None:
        super().__init__()
        self._next_numbers: list[int] = []
        self.items: list[tuple[int, int]] = []
        self.feed(html)

    def handle_starttag(self, tag, attributes):
        if tag == "ul":
            self._next_numbers.append(0)
        elif tag == "ol":
            self._next_numbers.append(int(dict(attributes).get("start", 1)))
        elif tag == "li":
            number = self._next_numbers[-1]
            self.items.append((len(self._next_numbers), number))
            if number:
                self._next_numbers[-1] += 1

    def handle_endtag(self, tag):
        if tag in ("ul", "ol"):
            self._next_numbers.pop()


def test_each_page_has_the_lists_of_its_source(site: Path) -> None:
    commonmark = MarkdownIt("commonmark").enable("table")
    written, shown = {}, {}
    for built in site.rglob("*.html"):
        page = built.relative_to(site).with_suffix(".md")
        if page.stem == "index":
            page = page.with_stem("README")
        source = ROOT / page
        if source.exists() and not PLACEHOLDER.search(source.read_text()):  # only the site fills in a placeholder
            written[page] = ListItems(commonmark.render(source.read_text())).items
            shown[page] = ListItems(re.search(r"<article.*</article>", built.read_text(), re.S)[0]).items
    assert len(written) > 100
    assert [str(page) for page in written if written[page] != shown[page]] == []
