"""Local networks for development, tests and benchmarks.

* :mod:`~mbi.localnet.network` assigns the names, chambers and ports of the nodes.
* :mod:`~mbi.localnet.ports` finds free ports.
* :mod:`~mbi.localnet.members` checks the names that the user has chosen for the validators.
* :mod:`~mbi.localnet.genesis` defines the initial organisations, accounts and assets.
* :mod:`~mbi.localnet.sample` adds a sample economy to a running network.
* :mod:`~mbi.localnet.builder` writes the network's directory.
* :mod:`~mbi.localnet.dev_directory` creates and reserves the directory of ``mbi dev``.
* :mod:`~mbi.localnet.compose` describes a network for Docker Compose.
* :mod:`~mbi.localnet.processes` starts, stops and queries the node processes.

Do not use a local network in production. Its private keys are stored unencrypted and are protected
only by file permissions.
"""
