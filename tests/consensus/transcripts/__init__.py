"""Transcripts: text files that list inputs to the consensus engine and the expected effects."""
