"""Language tags (BCP 47), reduced to language, script and region, and which of a template's languages suits a user."""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache

from lanyinglog.errors import BadRequest

_TAG = re.compile(r"([a-z]{2,3})(?:[-_]([a-z]{4}))?(?:[-_]([a-z]{2}|[0-9]{3}))?(?:[-_.@][ -~]{1,99})?")
"""It also takes what platforms give: ``zh_CN``, ``de_DE.UTF-8``, ``zh_TW_#Hant`` and ``ar-EG-u-nu-latn``."""
_TWO_LETTERS = """
    aa ab ae af ak am an ar as av ay az ba be bg bh bi bm bn bo br bs ca ce ch co cr cs cu cv cy da de dv dz ee el en
    eo es et eu fa ff fi fj fo fr fy ga gd gl gn gu gv ha he hi ho hr ht hu hy hz ia id ie ig ii ik io is it iu ja jv
    ka kg ki kj kk kl km kn ko kr ks ku kv kw ky la lb lg li ln lo lt lu lv mg mh mi mk ml mn mr ms mt my na nb nd ne
    ng nl nn no nr nv ny oc oj om or os pa pi pl ps pt qu rm rn ro ru rw sa sc sd se sg si sk sl sm sn so sq sr ss st
    su sv sw ta te tg th ti tk tl tn to tr ts tt tw ty ug uk ur uz ve vi vo wa wo xh yi yo za zh zu
""".split()  # noqa: SIM905
"""ISO 639-1. Codes of three letters, such as ``fil`` and ``yue``, number thousands, and only their form is checked."""
_SYNONYMS = {
    "iw": "he", "in": "id", "ji": "yi",  # withdrawn, but Android gives them
    "eng": "en", "zho": "zh", "chi": "zh", "cmn": "zh", "spa": "es", "fra": "fr", "fre": "fr", "deu": "de",
    "ger": "de", "jpn": "ja", "kor": "ko", "rus": "ru", "por": "pt", "ita": "it", "ara": "ar", "hin": "hi",
}  # fmt: skip
_ANDROID_SCRIPT = re.compile(r"#([a-z]{4})(?![a-z])")
_NEAR_LANGUAGES = {"nb": "no", "nn": "no", "fil": "tl"}
"""Devices and translators name these differently. They are no synonyms, since a template may have a text for each."""
_TRADITIONAL_REGIONS = ("TW", "HK", "MO")


def check_language(tag: object) -> str:
    """``tag`` in its usual spelling, such as ``zh-Hant-TW``. Raises `BadRequest` if it names no language."""
    found = _TAG.fullmatch(tag.lower()) if isinstance(tag, str) else None
    language = _SYNONYMS.get(found[1], found[1]) if found else ""
    if found is None or (len(language) == 2 and language not in _TWO_LETTERS):
        raise BadRequest(f"{tag!r:.99} is no known language: give a tag like en, ja, pt-BR, zh-CN or zh-Hant")
    script = found[2] or "".join(_ANDROID_SCRIPT.findall(found[0])[:1])
    return "-".join(filter(None, (language, script.title(), (found[3] or "").upper())))


@lru_cache(maxsize=1_024)
def best_language(wanted: tuple[str, ...], available: tuple[str, ...]) -> str | None:
    """The nearest of ``available`` to the first of ``wanted`` whose language is among them in any form."""
    return next(filter(None, (_nearest(tag, available) for tag in wanted)), None)


def _nearest(tag: str, available: Iterable[str]) -> str | None:
    """Returns the tag in ``available`` that is nearest to ``tag``, or None if none has its language. The script counts
    most, and then the region. A text for no region is better than one for another.
    """
    language, script, region = _parts(tag)

    def nearness(candidate: str) -> tuple[bool, ...]:
        _, its_script, its_region = _parts(candidate)
        its_code = candidate.partition("-")[0]
        by_language = candidate == tag, its_code == tag.partition("-")[0], its_code == language
        return *by_language, its_script == script, its_script is None, its_region == region, its_region is None

    return max((candidate for candidate in available if _parts(candidate)[0] == language), key=nearness, default=None)


def _parts(tag: str) -> tuple[str, str | None, str | None]:
    language, *rest = tag.split("-")
    script = next((subtag for subtag in rest if len(subtag) == 4), None)
    region = next((subtag for subtag in rest if len(subtag) < 4), None)
    if language == "zh" and script is None:
        script = "Hant" if region in _TRADITIONAL_REGIONS else "Hans"
    return _NEAR_LANGUAGES.get(language, language), script, region
