"""Encodings are told by words, or not at all: a text is never read as another one than it is."""
from __future__ import annotations

import pytest

from kudu_storage.row_files.encodings import possible_readings, words_of

NAMES = {
    "German": "Müller Größe Straße Köln Bäcker Übung", "French": "François Hélène forêt où Noël élève",
    "Spanish": "Peña niño José año",
    "Portuguese": "São João coração Conceição", "Italian": "città perché è più", "Danish": "Søren Århus Ærø",
    "Swedish": "Göteborg Åsa Malmö",
    "Czech": "Dvořák Žižka Novák Jiří", "Polish": "Wałęsa Kraków Łódź Gdańsk", "Hungarian": "Győr Szűcs Pécs",
    "Turkish": "İstanbul Şişli Ağrı",
    "Russian": "Привет Москва Иванов Наталья", "Greek": "Αθήνα Ελλάδα Θεσσαλονίκη", "several": "Müller François Peña",
    "signs": "5 € – 12 m²",
}
ENCODINGS = ("cp1252", "iso8859_15", "cp1250", "iso8859_2", "cp1254", "cp1257", "cp1251", "koi8_r", "cp866", "cp1253",
             "cp850", "cp852",
             "mac_roman")
# What people's programs write, and what has to be told without asking.
USUAL = {**dict.fromkeys(("German", "French", "Spanish", "Portuguese", "Italian", "Danish", "Swedish", "several",
                          "signs"), "cp1252"),
         **dict.fromkeys(("Czech", "Polish", "Hungarian"), "cp1250"), "Russian": "cp1251", "Greek": "cp1253"}


@pytest.mark.parametrize("language", NAMES)
def test_a_detected_encoding_decodes_the_text_correctly(language: str) -> None:
    text = NAMES[language]
    for encoding in ENCODINGS:
        try:
            data = text.encode(encoding)
        except UnicodeEncodeError:
            continue
        words = words_of(data)
        readings = possible_readings(words)
        if len(readings) == 1:
            assert all(word.decode(readings[0].encoding) == word.decode(encoding) for word in words), encoding
        else:
            assert USUAL.get(language) != encoding, readings


def test_an_ambiguous_encoding_is_reported_as_such() -> None:
    assert [reading.word for reading in possible_readings({"İzmir".encode("cp1254")})][:2] == ["Ýzmir", "İzmir"]
    assert "上海" in [reading.word for reading in possible_readings({"上海".encode("gb18030")})]
