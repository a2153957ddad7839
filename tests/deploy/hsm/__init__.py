"""Tests of keys in hardware, with SoftHSM2 as the token. Run them with ``make hsm-test``."""
