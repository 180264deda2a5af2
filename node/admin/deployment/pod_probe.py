"""Asks the node in this pod whether it lives (`probe.py live`) or is ready for requests (`probe.py ready`). Exit code 0: yes.

Kubernetes runs this in the container, because its own probes cannot show a client certificate. An expired certificate must not
make a pod unhealthy: the node then answers with 403, which counts as a yes to both questions."""

import http.client
import os
import ssl
import sys
import time

SECONDS = 4.0


def ask(path: str) -> int:
    """Return the HTTP status of the node's answer. Tries again for some seconds: a node with too many requests stops accepting
    connections for some milliseconds, and must not be killed for that. Raises OSError if there was no answer."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE  # The node is in this container, and the request has no secrets.
    home, port, end = os.environ["NODE_HOME"], int(os.environ["HTTP_PORT"]), time.monotonic() + SECONDS
    tls.load_cert_chain(f"{home}/probe.pem", f"{home}/probe-key.pem")
    while True:
        left = end - time.monotonic()
        try:
            node = http.client.HTTPSConnection("127.0.0.1", port, context=tls, timeout=max(left, 0.1))
            node.request("GET", path)
            return node.getresponse().status
        except OSError:
            if left < 0.2:
                raise
            time.sleep(0.1)


if __name__ == "__main__":
    if sys.argv[1] == "live":
        ask("/livez")
    elif ask("/readyz/serve") == 503:
        sys.exit("the node is not ready")
