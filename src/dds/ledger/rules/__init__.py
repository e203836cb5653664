"""One module per family of rules; `ledger/machine.py` lists them."""
