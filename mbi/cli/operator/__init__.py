"""The commands with which members found a network, run nodes, change the network and audit it."""
