"""A simulated cluster: virtual time, network, disks, power and clients. Its nodes run the code of real nodes, except for the
parts that use sockets, files or threads.

Start with `world.py`, then read `host.py`, a simulated machine with its node. Each layer imports only those below it:

- `world` assembles a run and carries it out. `stock/` has the built-in protocols and machines.
- `healing`, `lasting_rounds` and `final_checks` are the parts of a run after the scheduled faults.
- `faults/` act on the cluster, and `oracles/` watch it.
- `base_world` is the cluster as all of these see it.
- `clients/`, `host`, `network` and `disk/` are its parts.
- `environment` is what the parts share: a `plan` with its `subjects`, the `timeline`, random `streams`, `power`, the `trace`, and
  the `observers`.
"""
