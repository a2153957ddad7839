"""The commands under ``mbi tx``, which build, sign and submit transactions.

Start reading at ``commands``.
"""
