"""The world of the tests: one chain, and what stands on it.

``genesis``     who is there at first: keys by name, a bank, a country, many validators
``operations``  what people sign, in few words
``chain``       ``Chain``: blocks that are executed, certified and stored as a node does it
``node``        the parts of a node over such a chain, or a whole node
``engine``      consensus alone, which knows no ledger: headers and votes, true or forged
"""
