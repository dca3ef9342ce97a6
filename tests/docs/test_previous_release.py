"""The previous release's tutorial and examples do with today's product what that release's own tests expect.

So a change can't hide a break by changing an example together with the product. A subject whose files are unchanged
is not repeated, because today's test of it runs the same programs. Only a step of the changelog may change one.
"""

import os
import re
import shutil
import subprocess
import sys

import pytest
from compatibility import differences
from releases import PREVIOUS, ROOT
from support import tiers
from support.prerequisites import needs

from lanyinglog import __version__

pytestmark = needs("the repository's history")
STEPS = {}
"""By the words of a row in the changelog, the file of the release that needs its step, and the old and the new text."""


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    """The release's checkout, with today's package in place of its own."""
    directory = PREVIOUS.extract(tmp_path_factory.mktemp("previous") / "release", ":!lanyinglog")
    (directory / "lanyinglog").symlink_to(ROOT / "lanyinglog")
    # The release's tests run beside today's, so they must reserve their ports by the same rules.
    shutil.copy(ROOT / "tests/support/ports.py", directory / "tests/support")
    pom = directory / "docs/examples/spring_boot/pom.xml"
    pom.write_text(re.sub(r"(-client</artifactId>\s*<version>)[^<]+", rf"\g<1>{__version__}", pom.read_text()))
    for name, old, new in STEPS.values():
        text = (directory / name).read_text()
        assert old in text, f"{name} needs no such step: after a release, empty STEPS"
        (directory / name).write_text(text.replace(old, new))
    return directory


def test_each_step_is_in_the_changelog():
    assert not differences.without_step(STEPS, changelog=differences.CHANGELOG.read_text(), release=PREVIOUS.name)


def is_unchanged(subject):
    """Its files are its test, all examples, and the pages that its test names."""
    test = f"tests/docs/test_{subject}.py"
    released = subprocess.check_output(["git", "show", f"{PREVIOUS.commit}:{test}"], cwd=ROOT, text=True)
    pages = [f"*{name}" for name in re.findall(r"[\w-]+\.md", released)]
    compared = subprocess.run(
        ["git", "diff", "--quiet", PREVIOUS.commit, "--", test, "docs/examples", *pages], cwd=ROOT
    )
    return compared.returncode == 0


@needs("Chromium")
@pytest.mark.parametrize(
    "subject",
    [
        "tutorial",
        "examples",
        "spring_boot",
        "example_pages",
        "recipes",
        "any_backend",
        "wake_receiver",
        "web_applications",
        "react",
    ],
)
def test_the_programs_of_the_previous_release_still_work(release, subject):
    if is_unchanged(subject):
        assert tiers.tier_of(ROOT / f"tests/docs/test_{subject}.py") in (tiers.SLOW, tiers.WEEKLY)
        return
    variables = {name: value for name, value in os.environ.items() if not name.startswith(("PYTEST_", "TESTS_NOTES"))}
    command = [sys.executable, "-m", "pytest", "-q", f"--basetemp={release.parent / subject}"]
    done = subprocess.run(
        [*command, f"tests/docs/test_{subject}.py"], cwd=release, env=variables, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout[-8_000:] + done.stderr[-2_000:]
