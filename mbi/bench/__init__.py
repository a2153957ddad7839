"""The benchmark behind ``mbi bench run``: how much a network makes final, and how soon.

``load`` decides what is sent and signs it, ``run`` sends it and watches the chain, ``result``
compares the nodes afterwards and turns all of it into figures and a page.
"""
