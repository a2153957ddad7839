"""The searches for consensus bugs, and transcripts of the engine's inputs and effects."""
