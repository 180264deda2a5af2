"""`python -m node.io --config FILE`: run one node. See `node.io.server.command`."""

import gc
import os
import signal
import sys

if __name__ == "__main__":
    if not sys.platform.startswith("linux"):
        sys.exit(
            f"a node needs Linux, and this system is {sys.platform}; use virtual time (VirtualCluster), or Linux in WSL, a "
            "container or a virtual machine"
        )
    # PYTHON_LAZY_IMPORTS=all may be meant for another program. A node must know all messages before the first one arrives, and
    # cannot wait for an import in the middle of a turn.
    sys.set_lazy_imports("normal")
    # Imports create some hundred thousand objects and no garbage. Collecting garbage meanwhile would take an eighth of the
    # start-up time. `node.io.server.command.settle` enables it again.
    gc.disable()
    # Until the node serves clients, it has acknowledged nothing since its start. So it may exit at once when it gets a signal.
    # `node.io.server.command` replaces these handlers.
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda *_: os._exit(0))
    for number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, signal.SIG_IGN)

    # By default, numpy starts a thread per core for matrix products. A node computes none.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

    from node.io import compiled_modules

    compiled_modules.choose_for_node(sys.argv[1:])

    from node.io.server.command import main

    main(prog_name="python -m node.io")
