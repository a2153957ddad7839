"""The node as an operating-system process: start-up, signals, logging, memory and tuning.

Start reading at ``run``.
"""
