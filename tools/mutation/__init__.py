"""Mutation testing of the code that guards money and safety (``docs/mutation-testing.md``)."""
