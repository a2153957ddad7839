"""Mutation testing of the code that guards money and safety (``tools/mutation/README.md``)."""
