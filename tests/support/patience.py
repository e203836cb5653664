"""How long tests wait for what must come: a limit against hanging, many times what the slowest machine needs.

No test depends on how fast a machine is. It waits for events and gives up after this. Where the claim is about speed, both
sides of it are measured in the same run, with wide margins; figures of speed are benchmarks (benchmarks/).
"""

HANG_S = 600
