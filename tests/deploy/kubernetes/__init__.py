"""Tests of the Helm chart.

``test_templates.py`` needs only ``helm`` (``make chart-test``). The other files need a cluster
that ``kubectl`` reaches, and an image in ``MBI_IMAGE`` that the cluster can pull
(``make kubernetes-test``). They work in namespaces of their own, which they delete afterwards.
"""
