"""Runs every transcript and compares the engine's effects with the effects in the file.

Set UPDATE_TRANSCRIPTS=1 to rewrite the files with the actual effects, and then review the diff.
"""

import os
from pathlib import Path

import pytest

from tests.consensus.transcripts.script import play

TRANSCRIPTS = sorted(Path(__file__).parent.glob("*.txt"))


@pytest.mark.parametrize("path", TRANSCRIPTS, ids=lambda path: path.stem)
def test_engine_produces_the_effects_in_the_transcript(path: Path) -> None:
    text = path.read_text()
    played = play(text)
    if os.environ.get("UPDATE_TRANSCRIPTS"):
        path.write_text(played)
    assert played == text


def test_transcript_files_are_found() -> None:
    assert len(TRANSCRIPTS) >= 8


def test_a_transcript_with_wrong_effects_does_not_match() -> None:
    heading = "network of 2 government and 2 commercial validators, this node is D\n"
    text = heading + "* transactions are waiting\n    finalize b1\n"
    assert play(text) != text


def test_an_unknown_input_is_rejected() -> None:
    heading = "network of 2 government and 2 commercial validators, this node is D\n"
    with pytest.raises(ValueError, match="unknown transcript input 'it rains'"):
        play(heading + "* it rains\n")
