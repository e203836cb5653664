"""Commands for wallets, contracts, stakes and prices."""
