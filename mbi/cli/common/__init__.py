"""The parts that several commands share: the session, output, key files and previews."""
