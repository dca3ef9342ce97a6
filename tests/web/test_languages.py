"""The Chinese catalogue has each text of the pages, with the same values, and nothing else."""

import json
import re
from html.parser import HTMLParser
from pathlib import Path

import lanyinglog

WEB = Path(lanyinglog.__file__).parent / "web"
SCRIPTS = [WEB / f"{name}.js" for name in ("page", "inbox", "console", "address", "language")]
SCRIPTS += WEB.glob("dashboard/*.js")
SAME_IN_ALL = {"p99"}


class Texts(HTMLParser):
    """Finds what ``translate`` in language.js looks up."""

    def __init__(self):
        super().__init__()
        self.found, self.is_code = set(), False

    def handle_starttag(self, tag, attributes):
        self.is_code = tag in ("code", "pre") or ("translate", "no") in attributes
        self.found |= {value for name, value in attributes if name in ("title", "aria-label")}

    def handle_endtag(self, tag):
        self.is_code = False

    def handle_data(self, data):
        if not self.is_code and re.search("[A-Za-z]", data):
            self.found.add(data.strip())


def texts_of_pages():
    texts = Texts()
    for page in WEB.glob("*.html"):
        texts.feed(page.read_text())
    for script in SCRIPTS:
        for template in re.findall(r"(?<![\w'])t`([^`]*)`", re.sub(r"(?m)^\s*(//|/?\*).*", "", script.read_text())):
            first, *rest = re.split(r"\$\{[^{}]*\}", template)
            texts.found.add(first + "".join(f"{{{number}}}{part}" for number, part in enumerate(rest)))
    return texts.found - SAME_IN_ALL - {"lanyinglog"}


def catalogue():
    return json.loads((WEB / "zh.js").read_text().partition("export default ")[2])


def test_no_entry_is_missing_or_unused():
    assert sorted(texts_of_pages() ^ catalogue().keys()) == []


def test_each_translation_has_the_values_of_its_source():
    for source, translation in catalogue().items():
        assert set(re.findall(r"\{\d\}", source)) == set(re.findall(r"\{\d\}", translation)), source


def test_no_script_shows_a_sentence_past_the_catalogue():
    for script in SCRIPTS:
        code = re.sub(r"(?m)(^\s*/?\*|\s//|^//).*|(?<![\w'])t`[^`]*`", "", script.read_text())
        assert re.findall(r"""["`][A-Z][a-z]+[ "`].*""", code.replace('"English"', "").replace("`Bearer", "")) == []


def test_the_chinese_readme_has_only_commands_of_the_english_one():
    def commands(name):
        blocks = re.findall(r"```sh\n(.*?)```", (WEB.parents[1] / name).read_text(), re.DOTALL)
        return {line.partition(" # ")[0].strip() for block in blocks for line in block.splitlines()}

    assert len(commands("README.zh-CN.md")) > 5 and commands("README.zh-CN.md") <= commands("README.md")
