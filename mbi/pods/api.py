"""A minimal client for the Secrets and ConfigMaps in a pod's own Kubernetes namespace."""

import os
import ssl
from http import HTTPStatus
from pathlib import Path
from typing import Final

import urllib3

from mbi.errors import OperationFailed, Unreachable, UsageError
from mbi.results import Json
from p2p.addresses import join_host_port

SERVICE_ACCOUNT: Final = Path("/var/run/secrets/kubernetes.io/serviceaccount")
"""The directory in which a pod finds its token, its namespace and the cluster's certificate."""
TIMEOUT_S: Final = 60.0
ERROR_BYTES_MAX: Final = 1024


class Conflict(OperationFailed):
    """The object already exists, or it has changed since it was read."""

    code = "kubernetes_conflict"


def request(method: str, path: str, body: Json | None = None) -> Json:
    """Send one request with the pod's service account.

    Args:
        method: ``GET``, ``POST`` or ``PATCH``. The body of a ``PATCH`` is a JSON merge patch.
        path: The path below the namespace, such as ``configmaps/NAME``.
        body: The object or the patch, if any.

    Returns:
        The object in the response.

    Raises:
        UsageError: This process does not run in a pod.
        Conflict: The API responded with status 409.
        OperationFailed: The API rejected the request for another reason.
        Unreachable: The API did not respond.
    """
    host = os.environ.get("KUBERNETES_SERVICE_HOST")
    if host is None:
        raise UsageError("this command works only in a pod of the Helm chart in deploy/helm")
    address = join_host_port(host, int(os.environ["KUBERNETES_SERVICE_PORT"]))
    namespace = (SERVICE_ACCOUNT / "namespace").read_text()
    token = (SERVICE_ACCOUNT / "token").read_text()
    media_type = "application/merge-patch+json" if method == "PATCH" else "application/json"
    context = ssl.create_default_context(cafile=SERVICE_ACCOUNT / "ca.crt")
    # Strict verification requires X.509 extensions that the CA certificates of many clusters lack.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    try:
        with urllib3.PoolManager(ssl_context=context, retries=False, timeout=TIMEOUT_S) as manager:
            response = manager.request(
                method,
                f"https://{address}/api/v1/namespaces/{namespace}/{path}",
                json=body,
                headers={"Authorization": f"Bearer {token}", "Content-Type": media_type},
                redirect=False,
            )
    except urllib3.exceptions.HTTPError as error:
        raise Unreachable(f"no response from the Kubernetes API at {address}: {error}") from error
    if response.status >= HTTPStatus.MULTIPLE_CHOICES:
        detail = response.data[:ERROR_BYTES_MAX].decode(errors="replace")
        error_type = Conflict if response.status == HTTPStatus.CONFLICT else OperationFailed
        raise error_type(f"the Kubernetes API rejected {method} {path}: {detail}")
    document: Json = response.json()
    return document
