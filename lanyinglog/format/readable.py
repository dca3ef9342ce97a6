"""Shows escaped names in their own script.

``room.%E4%B8%89`` is shown as ``room.三``. That is a valid topic too, and another one. So the readable form is only for
people's eyes, and nothing here changes which topic a name means. ``web/dashboard`` has the same rules, and a test
compares the two.
"""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from collections.abc import Collection
from urllib.parse import quote, unquote

_ESCAPED_RUN = re.compile(r"(?:%[89A-F][0-9A-F])+")
_MISLEADING = re.compile(
    r"[\u034f\u115f\u1160\u17b4\u17b5\u180b-\u180f\u3164\ufe00-\ufe0f\uffa0\U000e0100-\U000e01ef"
    r"\u0660\u06f0\u119e\u1427\u1433\u318d\ua4f8-\ua4fb\ua78f\U00016f3f\U0001d16d]"
)
"""Letters, marks and digits that are invisible, and those that look like a dot or a wildcard."""
_BRACKETS = "\uff08\uff09"
"""Full-width parentheses, which the names of Chinese classes often have."""


def readable(name: str) -> str:
    """``name`` with its escaped letters and digits of other scripts decoded. ASCII and punctuation stay escaped."""
    return _ESCAPED_RUN.sub(_readable_run, name) if "%" in name else name


def _readable_run(found: re.Match[str]) -> str:
    try:
        characters = unquote(found[0], errors="strict")
    except UnicodeDecodeError:
        return found[0]
    shown: list[str] = []
    for character in characters:
        # A mark would otherwise attach itself to a dot, or to an escape.
        kinds = "LNM" if shown and len(shown[-1]) == 1 else "LN"
        is_shown = character in _BRACKETS or (
            unicodedata.category(character)[0] in kinds and not _MISLEADING.match(character)
        )
        shown.append(character if is_shown else quote(character))
    return "".join(shown)


def all_readable(names: Collection[str]) -> dict[str, str]:
    """What to show for each of ``names``. Two that would look the same stay exact."""
    shown = {name: readable(name) for name in names}
    counts = Counter(shown.values())
    return {name: text if counts[text] == 1 else name for name, text in shown.items()}
