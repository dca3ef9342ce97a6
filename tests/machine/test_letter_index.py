"""The index finds a message's dead letters through redrives, and knows what it has forgotten."""

from lanyinglog.machine import letter_index
from lanyinglog.machine.letter_index import IndexedLetter, LetterIndex, Redriven

BILLING = ("billing", 1)


def test_it_follows_redrives_from_a_letter_that_was_read_to_those_that_were_applied():
    index = LetterIndex()
    index.note_letter(BILLING, seq=20, source=10)
    index.note_letter(BILLING, seq=21, source=2)
    index.note_letter(("mail", 2), seq=22, source=1)
    index.note_redrive(BILLING, 20)
    index.note_letter(BILLING, seq=30, source=20)
    assert index.letters_of(BILLING, [1]) == []
    index.add_older(BILLING, [IndexedLetter(10, 1, Redriven.UNKNOWN)])
    assert index.letters_of(BILLING, [1]) == [(10, 1, Redriven.UNKNOWN), (20, 10, Redriven.YES), (30, 20, Redriven.NO)]


def test_a_full_index_forgets_exactly_the_letters_that_it_says(monkeypatch):
    monkeypatch.setattr(letter_index, "INDEXED_MAX", 20)
    index = LetterIndex()
    for source in range(1, 101):
        index.note_letter(BILLING, seq=100 + source, source=source)
        assert index.count_of(BILLING) <= 20
    known = [letter.seq for letter in index.letters_of(BILLING, range(1, 101))]
    assert known == list(range(index.known_after + 1, 201))
    assert len(known) > 15
