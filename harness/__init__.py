"""Programs that exercise the product: demo, outages, soak test and simulators. Nothing in the product imports them."""
