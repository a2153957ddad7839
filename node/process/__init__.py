"""The node as an operating-system process: start-up, signals, logging and tuning.

Start reading at ``run``.
"""
