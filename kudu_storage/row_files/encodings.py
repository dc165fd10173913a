"""Guesses the encoding of text that is not UTF-8 from its words. Pure.

A decoding is plausible if it yields words of one language: only its letters, in a normal letter case, with punctuation
in normal positions. If none does, words of several languages that share an encoding are plausible too. The encoding is
decided if all plausible decodings give the same text. Otherwise the user must specify it.
"""
import re
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

WORDS_MAX: Final = 2000         # that are looked at
_WORD: Final = re.compile(rb"[A-Za-z\x80-\xff]*[\x80-\xff][A-Za-z\x80-\xff]*")


class _Language(NamedTuple):
    """A language's non-ASCII letters, and a pattern of the positions in which they never occur."""

    letters: str
    never: str = ""


_GERMAN: Final = _Language("äöüß")
_WEST: Final = (
    _GERMAN, _Language("àâæçéèêëîïôœùûüÿ"), _Language("áéíóúüñ"), _Language("áâãàçéêíóôõúü", "õ[^e]"),
    _Language("àèéìíîòóùú"), _Language("áéëïóöüèêä"), _Language("æøåéòôóê"), _Language("åäöéü"), _Language("åäöšž"),
    _Language("áðéíóúýþæö"), _Language("àçèéíïòóúü"))
_POLISH: Final = _Language("ąćęłńóśźż", "[ćńśź][aeiouyąęó]|(?<![aeiouyąęó])ń")
_CENTRE: Final = (
    _Language("áčďéěíňóřšťúůýž"), _Language("áäčďéíĺľňóôŕšťúýž"), _POLISH, _Language("áéíóöőúüű"), _Language("čćđšž"),
    _Language("ăâîşţ"), _GERMAN)
_TURKISH: Final = (_Language("çğıöşüâîû"), _GERMAN)
_BALTIC: Final = (_Language("ąčęėįšųūž"), _Language("āčēģīķļņšūž"), _Language("äõöüšž"), _GERMAN)
_CYRILLIC: Final = (
    _Language("абвгдежзийклмнопрстуфхцчшщъыьэюяё"), _Language("абвгдежзийклмнопрстуфхцчшщьюяґєії"),
    _Language("абвгдежзйклмнопрстуфхцчшыьэюяёіў"), _Language("абвгдежзиклмнопрстуфхцчшђјљњћџ"))
_GREEK: Final = (_Language("αβγδεζηθικλμνξοπρσςτυφχψωάέήίόύώϊϋΐΰ"),)
# Names of the encoding, and the languages of those who use it. The first that fits is named.
_READINGS: Final = (
    ("windows-1252", "cp1252", _WEST), ("iso-8859-15", "iso8859_15", _WEST), ("windows-1250", "cp1250", _CENTRE),
    ("iso-8859-2", "iso8859_2", _CENTRE), ("windows-1254", "cp1254", _TURKISH), ("windows-1257", "cp1257", _BALTIC),
    ("windows-1251", "cp1251", _CYRILLIC), ("koi8-r", "koi8_r", _CYRILLIC), ("cp866", "cp866", _CYRILLIC),
    ("windows-1253", "cp1253", _GREEK), ("cp850", "cp850", _WEST), ("cp852", "cp852", _CENTRE),
    ("mac-roman", "mac_roman", _WEST),
)
# They read almost any bytes as some word: shown to a person, never chosen.
_WIDE: Final = ("gb18030", "shift_jis", "big5", "euc_kr")
_SIGNS: Final = frozenset("€£§°²³µ·«»¿¡®©™•½¼¾ºª±×÷“”„‘’‚‹›–—…\u00a0\u00ad´")
_WITHIN_WORDS: Final = frozenset("’‘´·–—…\u00a0\u00ad")
_OTHER_SCRIPTS: Final = "\u0370"         # Greek, Cyrillic and what follows: not in one word with Latin letters
_WIDE_SCRIPTS: Final = "\u3005"
_WORDS_OF_ONE: Final = frozenset("àáéèêóòåøæöñ")


@dataclass(frozen=True, slots=True)
class Reading:
    """A plausible encoding, with a sample word as it decodes."""

    encoding: str
    word: str


def words_of(text: bytes) -> set[bytes]:
    """Return up to WORDS_MAX words that have bytes above 7f."""
    found: set[bytes] = set()
    for match in _WORD.finditer(text):
        found.add(match[0])
        if len(found) >= WORDS_MAX:
            break
    return found


def possible_readings(words: Iterable[bytes]) -> list[Reading]:
    """Return the plausible encodings of these words, one for each distinct result. A single one decides the encoding.
    """
    words = sorted(words, key=lambda word: (-len(word), word))
    for together in (False, True):
        texts: dict[tuple[str, ...], Reading] = {}
        for name, codec, languages in _READINGS:
            read = _decoded(words, codec)
            if read is not None and _is_possible(read, languages, together=together):
                texts.setdefault(tuple(read), Reading(name, read[0]))
        if texts:
            return [*texts.values(), *_wide_readings(words)]
    return []


def _wide_readings(words: Sequence[bytes]) -> list[Reading]:
    """Return the multibyte encodings, such as Chinese ones, in which all the words consist of letters."""
    readings = []
    for name in _WIDE:
        read = _decoded(words, name)
        if read is not None and all(letter >= _WIDE_SCRIPTS and letter.isalpha() for letter in "".join(read)):
            readings.append(Reading(name, read[0]))
    return readings


def examples(word: bytes) -> list[Reading]:
    """Decode a word in every encoding that can, for the user to choose from."""
    found: dict[str, Reading] = {}
    for name, codec in (*((name, codec) for name, codec, _ in _READINGS), *((name, name) for name in _WIDE)):
        read = _decoded([word], codec)
        if read is not None and read[0].isprintable() and any(character.isalpha() for character in read[0]):
            found.setdefault(read[0], Reading(name, read[0]))
    return [*found.values()]


def _decoded(words: Sequence[bytes], codec: str) -> list[str] | None:
    try:
        return [word.decode(codec) for word in words]
    except UnicodeDecodeError:
        return None


def _is_possible(words: Sequence[str], languages: Sequence[_Language], *, together: bool) -> bool:
    """Whether the words may be of one of the languages, or `together` of several."""
    letters: set[str] = set()
    for word in words:
        if not _is_word(word):
            return False
        letters.update(character.lower()[0] for character in word if character > "\x7f" and character not in _SIGNS)
    letters = {letter for letter in letters if letter > "\x7f"}     # the small letter of the Turkish I with a dot is i
    if any(letter >= _OTHER_SCRIPTS for letter in letters) and all(len(word) == 1 for word in words):
        return False
    if together:
        return letters <= {letter for language in languages for letter in language.letters}
    text = " ".join(words).lower()
    return any(letters <= set(language.letters) and not (language.never and re.search(language.never, text))
               for language in languages)


def _is_word(word: str) -> bool:
    return all(_stands_well(word, place) for place, character in enumerate(word) if character > "\x7f")


def _stands_well(word: str, place: int) -> bool:
    """Whether a character that is not ASCII may stand there."""
    before, character, behind = word[place - 1:place], word[place], word[place + 1:place + 2]
    if character in _SIGNS:
        is_within = before.isalpha() and behind.isalpha()
        return not (before.isalpha() and character in "„‚") and (not is_within or character in _WITHIN_WORDS)
    if not character.isalpha() or not _has_right_case(before, character, behind):
        return False
    if character >= _OTHER_SCRIPTS:
        return not ((before + behind).isascii() and (before + behind).isalpha())
    return len(word) > 1 or character in _WORDS_OF_ONE


def _has_right_case(before: str, character: str, behind: str) -> bool:
    """Whether a letter's case is plausible: no capital among lowercase letters, and no lowercase among capitals."""
    if character.isupper():
        return not before.isalpha() or (before.isupper() and not behind.islower())
    return not (before.isupper() and behind.isupper()) or character == "ß"
