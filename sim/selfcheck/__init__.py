"""Is the harness any good? `mutants/` removes safeguards and expects the checks to notice, `probes/` attacks real nodes, and
`real_disk/` compares the simulated disk with ext4."""
