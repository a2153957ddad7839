"""A node's home directory: its settings, key files and member file, and opening its database.

Start reading at ``directory``.
"""
