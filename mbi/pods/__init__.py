"""The logic behind the Helm chart in ``deploy/helm`` (ADR 0047).

The chart's templates only describe Kubernetes objects. Every decision is made here, by the
``mbi pod`` commands that the chart runs:

* :mod:`mbi.pods.home` assembles a node's home directory from the files that the chart mounts.
* :mod:`mbi.pods.founding` ensures that a validator starts without a quarantine at most once.
* :mod:`mbi.pods.trial` creates the files that the members of a real network would supply.
* :mod:`mbi.pods.api` is the client for the few requests to the Kubernetes API.
"""
