"""Asks the node in this pod a question. Exit code 0: yes.

    probe.py live    Does the process answer?
    probe.py ready   Is it ready for requests? It need not have a quorum.
    probe.py write   Is it in touch with a quorum, has it caught up, and can its disk take writes?
    probe.py spare   BFT: would the other members be a quorum without it?

Kubernetes runs the first two in the container, because its own probes cannot show a client certificate. restart-pods.sh asks the
others. An expired certificate must neither make a pod unhealthy nor prevent the restart that renews it: the node then answers
with 403, which counts as a yes to every question."""

import http.client
import json
import os
import ssl
import sys
import time

SECONDS = 4.0


def ask(path: str) -> tuple[int, bytes]:
    """Return the status and the body of the node's answer. Tries again for some seconds: a node with too many requests stops
    accepting connections for some milliseconds, and must not be killed for that. Raises OSError if there was no answer."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE  # The node is in this container, and the request has no secrets.
    home, port, end = os.environ["NODE_HOME"], int(os.environ["HTTP_PORT"]), time.monotonic() + SECONDS
    tls.load_cert_chain(f"{home}/probe.pem", f"{home}/probe-key.pem")
    while True:
        left = end - time.monotonic()
        try:
            node = http.client.HTTPSConnection("127.0.0.1", port, context=tls, timeout=max(left, 0.1))
            node.request("GET", path)
            answer = node.getresponse()
            return answer.status, answer.read()
        except (OSError, http.client.IncompleteRead):
            if left < 0.2:
                raise
            time.sleep(0.1)


def can_be_spared() -> bool:
    """Return whether this member sees more working members than a quorum needs, or is not one of them."""
    code, body = ask("/status")
    if code != 200:
        return code == 403
    status = json.loads(body)
    return (status.get("spare") or 0) > 0 or status["node"] in (status.get("failed") or ())


def is_in_touch() -> bool:
    """Return whether the node is up to date with a quorum. Writes may fail nevertheless, for example because they need the power
    domain of a pod that is down. That must not prevent the restart of that pod."""
    code, body = ask("/readyz/write")
    if code != 503:
        return code in (200, 403)
    said = json.loads(body)
    return said.get("leader") is not None and said.get("tier") == "fresh" and ask("/readyz/serve")[0] == 200


def cannot_store() -> bool:
    """Return whether the node says that its disk could not help to commit. Without writes, it is up to date nevertheless."""
    code, body = ask("/status")
    if code != 200:
        return False
    status = json.loads(body)
    is_full = status["node"] in status.get("full_members", ())
    return is_full or any(status.get(key) for key in ("disk_full", "storage_stalled", "lost_up_to_index"))


def answer(question: str) -> None:
    """Exit the process with the reason unless the answer is yes. Raises OSError."""
    if question == "live":
        ask("/livez")
    elif question == "ready" and ask("/readyz/serve")[0] == 503:
        sys.exit("the node is not ready")
    elif question == "write" and not is_in_touch():
        sys.exit("the node is not in touch with a quorum")
    elif question == "write" and cannot_store():
        sys.exit("the node is on a disk that is full, hangs, or has lost entries")
    elif question == "spare" and not can_be_spared():
        sys.exit("the other members are no quorum")


if __name__ == "__main__":
    try:
        answer(sys.argv[1])
    except (ConnectionError, TimeoutError) as error:
        sys.exit(f"the node is not answering: {error}")
